//! The TLS parameters of a connection string.

use super::UriParameter;
use crate::failure::CommandFailure;
use std::path::Path;

/// The system's trusted certificates, in libpq from version 16 on.
const SYSTEM: &str = "system";

/// Files are looked for on the client's host.
#[derive(Debug, Default, clap::Args)]
pub struct TlsOptions {
    /// The TLS mode [default: require if all nodes have certificates, or else the client's own]
    #[arg(long, value_enum)]
    sslmode: Option<SslMode>,
    /// The certificates of trusted CAs, or `system`
    #[arg(long, value_name = "FILE")]
    sslrootcert: Option<String>,
    /// The client's own certificate
    #[arg(long, value_name = "FILE")]
    sslcert: Option<String>,
    /// The key of the client's own certificate
    #[arg(long, value_name = "FILE")]
    sslkey: Option<String>,
}

/// libpq's modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum SslMode {
    /// No TLS
    Disable,
    /// TLS only if the server requires it
    Allow,
    /// TLS if the server supports it
    Prefer,
    /// TLS, without checking the server's certificate
    Require,
    /// TLS, with a certificate of a trusted CA
    VerifyCa,
    /// Same as verify-ca, and the certificate must match the host name
    VerifyFull,
}

impl SslMode {
    fn name(self) -> &'static str {
        match self {
            Self::Disable => "disable",
            Self::Allow => "allow",
            Self::Prefer => "prefer",
            Self::Require => "require",
            Self::VerifyCa => "verify-ca",
            Self::VerifyFull => "verify-full",
        }
    }

    /// Whether the mode allows connections both with and without TLS.
    pub(super) fn may_be_either(self) -> bool {
        match self {
            Self::Allow | Self::Prefer => true,
            Self::Disable | Self::Require | Self::VerifyCa | Self::VerifyFull => false,
        }
    }

    /// Whether the server's certificate may be checked. With `require`, libpq checks it if a root certificate is
    /// given.
    fn may_check(self) -> bool {
        match self {
            Self::Disable | Self::Allow | Self::Prefer => false,
            Self::Require | Self::VerifyCa | Self::VerifyFull => true,
        }
    }

    /// Whether tokio-postgres lacks this mode: its TLS connector decides on certificate checks.
    pub(super) fn is_not_of_tokio_postgres(self) -> bool {
        match self {
            Self::Disable | Self::Prefer | Self::Require => false,
            Self::Allow | Self::VerifyCa | Self::VerifyFull => true,
        }
    }
}

impl TlsOptions {
    /// Verifies the server. Without a file, the client looks for the authority in its usual place.
    pub fn verifying(sslrootcert: Option<String>) -> Self {
        Self { sslmode: Some(SslMode::VerifyFull), sslrootcert, ..Self::default() }
    }

    /// For a client whose program verifies the server.
    pub fn encrypting() -> Self {
        Self { sslmode: Some(SslMode::Require), ..Self::default() }
    }

    /// With their own defaults, clients continue without TLS if the other end asks for that.
    pub(super) fn require_by_default(&mut self) {
        self.sslmode.get_or_insert(SslMode::Require);
    }

    /// The mode, if TLS options are given.
    pub(super) fn mode(&self) -> Option<SslMode> {
        self.sslmode
    }

    /// Whether any file is given.
    pub(super) fn has_files(&self) -> bool {
        self.files().next().is_some()
    }

    /// Whether root certificates are given.
    pub(super) fn has_root(&self) -> bool {
        self.sslrootcert.is_some()
    }

    /// Whether a client certificate is given without its key, or a key without its certificate.
    pub(super) fn has_half_of_an_own(&self) -> bool {
        self.sslcert.is_some() != self.sslkey.is_some()
    }

    /// Whether the system's trusted certificates are used.
    pub(super) fn has_system_root(&self) -> bool {
        self.sslrootcert.as_deref() == Some(SYSTEM)
    }

    /// The parameters of the connection string.
    pub(super) fn parameters(&self) -> impl Iterator<Item = UriParameter> {
        let mode = self.sslmode.map(|mode| ("sslmode", mode.name().to_owned()));
        mode.into_iter().chain(self.files().map(|(key, file)| (key, file.to_owned())))
    }

    /// Rejects options that contradict each other.
    pub(super) fn check(&self) -> Result<(), CommandFailure> {
        let wrong = |message: String| Err(CommandFailure::bad_value(message));
        if self.sslmode == Some(SslMode::Disable) && self.has_files() {
            return wrong("--sslmode disable checks no certificate".to_owned());
        }
        if self.has_system_root() && self.sslmode != Some(SslMode::VerifyFull) {
            return wrong("--sslrootcert system needs --sslmode verify-full".to_owned());
        }
        if self.has_root() && !self.sslmode.is_some_and(SslMode::may_check) {
            return wrong(
                "--sslrootcert needs --sslmode verify-full or verify-ca: weaker modes check no certificate"
                    .to_owned(),
            );
        }
        let is_relative =
            |(key, file): &(&str, &str)| !is_system(key, file) && !Path::new(file).is_absolute();
        match self.files().find(is_relative) {
            Some((key, file)) => wrong(format!(
                "--{key} {file:?} is not an absolute path: clients run in other directories"
            )),
            None => Ok(()),
        }
    }

    fn files(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let named = [
            ("sslrootcert", &self.sslrootcert),
            ("sslcert", &self.sslcert),
            ("sslkey", &self.sslkey),
        ];
        named.into_iter().filter_map(|(key, file)| Some((key, file.as_deref()?)))
    }
}

fn is_system(key: &str, file: &str) -> bool {
    key == "sslrootcert" && file == SYSTEM
}
