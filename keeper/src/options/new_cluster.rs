//! The options for a cluster that this node creates with initdb. Its standbys copy the result.

use clap::builder::BoolishValueParser;
use postgres::config::quote;
use postgres::sizing::HostSize;
use std::path::Path;

#[derive(Clone, Debug, Default, clap::Args)]
pub struct NewClusterOptions {
    /// The locale of a new cluster [default: C.UTF-8].
    #[arg(long, env = "PGTANDEM_LOCALE")]
    pub locale: Option<String>,
    /// The encoding of a new cluster [default: UTF8].
    #[arg(long, env = "PGTANDEM_ENCODING")]
    pub encoding: Option<String>,
    /// Sizes a new cluster by the memory, cores and disk of this host or container [default: false].
    #[arg(long, env = "PGTANDEM_SIZE_FOR_HOST", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    size_for_host: Option<bool>,
    /// A parameter for `postgresql.conf` of a new cluster. May be given several times; in the environment one a line.
    #[arg(
        long,
        env = "PGTANDEM_FIRST_PARAMETER",
        value_name = "NAME=VALUE",
        value_delimiter = '\n'
    )]
    #[arg(value_parser = postgres::config::assignment)]
    first_parameter: Option<Vec<(String, String)>>,
}

impl NewClusterOptions {
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            locale: self.locale.or(file.locale),
            encoding: self.encoding.or(file.encoding),
            size_for_host: self.size_for_host.or(file.size_for_host),
            first_parameter: self.first_parameter.or(file.first_parameter),
        }
    }

    /// The lines for `postgresql.conf`; the last one of a name counts. Blocks on the disk.
    pub fn lines(&self, wal_dir: &Path) -> Vec<String> {
        let host = (self.size_for_host == Some(true)).then(|| HostSize::measure(wal_dir));
        let sized = host.into_iter().flat_map(HostSize::parameters);
        let given = self.first_parameter.iter().flatten().map(|it| (it.0.as_str(), it.1.clone()));
        let line = |(name, value): (&str, String)| format!("{name} = {}", quote(&value));
        sized.map(line).chain(given.map(line)).collect()
    }
}
