//! The configuration in a copy from a host that is no member. It may be missing, or name files that only that host has.

use super::conf::EffectiveConfig;
use super::{AUTO, LayoutError};
use crate::datadir::DataDir;
use crate::owner::SystemUser;

/// Only the owner of the cluster can log in until the operator adds rules.
const FIRST_RULES: &str = "local all all peer\n";

/// Leaves a configuration with which the server starts on this host. Returns whether the copy had none. Blocks on the
/// disk.
pub fn fit_to_this_host(dir: &DataDir, owner: &SystemUser) -> Result<bool, LayoutError> {
    let is_missing = |name| std::fs::metadata(dir.join(name)).is_err();
    let had_none = is_missing("postgresql.conf") || is_missing("pg_hba.conf");
    for (name, text) in [("pg_hba.conf", FIRST_RULES), ("pg_ident.conf", "")] {
        if is_missing(name) {
            dir.write(name, text.as_bytes(), owner)?;
        }
    }
    for name in ["postgresql.conf", AUTO] {
        let text =
            if is_missing(name) { Vec::new() } else { EffectiveConfig::of_copy(dir, name)?.text };
        dir.write(name, &text, owner)?;
    }
    Ok(had_none)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{OwnSettings, own_certificate};

    #[test]
    fn lines_that_name_files_of_the_other_host_are_taken_out() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, owner) = (DataDir::new(temp.path()), SystemUser::current());
        let text = "include 'base.conf'\ninclude_dir '/none/conf.d'\nssl = on\nssl_cert_file = '/none/a.crt'\n\
            hba_file = '/none/pg_hba.conf'\nlog_directory = '/none/log'\n";
        std::fs::write(dir.join("postgresql.conf"), text).unwrap();
        std::fs::write(dir.join("base.conf"), "work_mem = 7MB\n").unwrap();
        std::fs::write(dir.join(AUTO), "port = '5433'\njit = 'off'\n").unwrap();
        assert!(fit_to_this_host(&dir, &owner).unwrap());
        let own = OwnSettings::read(&dir).unwrap();
        let names: Vec<_> = own.beneath.keys().chain(own.above.keys()).collect();
        assert_eq!(names, ["work_mem", "jit"]);
        assert!(!own_certificate(&dir) && !fit_to_this_host(&dir, &owner).unwrap());
    }
}
