//! The programs that each major version is tested with.

use postgres::programs::ProgramDirectory;
use std::path::PathBuf;

/// A list of program directories, in the format of `PATH`; searched before [`INSTALLED`].
const VARIABLE: &str = "PGTANDEM_TEST_POSTGRES";

/// The directories of `.ci/setup` and of the packages: `<directory>/<major>/bin`.
const INSTALLED: [&str; 2] = ["/opt/pgtandem-test", "/usr/lib/postgresql"];

/// The programs of a major version, with a minor version that the keeper accepts.
pub fn programs(major: u32) -> ProgramDirectory {
    let listed = std::env::var_os(VARIABLE).unwrap_or_default();
    let installed = INSTALLED.map(|dir| PathBuf::from(dir).join(major.to_string()).join("bin"));
    let dirs = std::env::split_paths(&listed).chain(installed);
    let found = dirs.filter_map(|dir| ProgramDirectory::find(Some(&dir)).ok());
    let wanted = found.into_iter().find(|programs| {
        let version = programs.version();
        version.is_ok_and(|v| v.major == major && v.refuse_if_too_old().is_ok())
    });
    wanted.unwrap_or_else(|| {
        panic!("no usable PostgreSQL {major} for tests: run 'make setup', or list its directory of programs in {VARIABLE}")
    })
}

/// A 15 of the same date as the later versions: `pg_upgrade` may reject the schema of a later minor release.
pub fn before_upgrade() -> ProgramDirectory {
    let conda = PathBuf::from("/opt/pgtandem-test/conda/15/bin");
    ProgramDirectory::find(Some(&conda)).unwrap_or_else(|_| programs(15))
}
