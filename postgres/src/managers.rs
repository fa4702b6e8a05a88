//! Other programs that manage the same data directory. A host may have several clusters, so a program counts only if
//! its arguments, its unit or a file that they name contain the path. All functions block on the disk.

use crate::datadir::DataDir;
use crate::process;
use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The program, the start of its units' names, and the files that it reads by default.
const KNOWN: [(&str, &str, &str); 3] = [
    ("patroni", "patroni", ""),
    ("repmgrd", "repmgr", "/etc/repmgr.conf"),
    ("pg_autoctl", "pgautofailover", ""),
];
/// The links to the units that start at boot.
const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants";
/// A larger file is no configuration.
const LONGEST_FILE: u64 = 1 << 20;

/// A manager that runs, or that starts at boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OtherManager {
    /// It runs.
    Process {
        /// Its name.
        program: &'static str,
        /// Its process ID.
        pid: i32,
    },
    /// This unit of systemd starts it.
    Unit(String),
}

impl fmt::Display for OtherManager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process { program, pid } => write!(
                f,
                "{program} (process {pid}) manages this cluster too: pause it, and then stop it (docs/start/from-patroni.md)"
            ),
            Self::Unit(unit) => write!(
                f,
                "{unit} would manage this cluster after a reboot: run `systemctl disable {unit}`"
            ),
        }
    }
}

/// The processes, and then the units.
pub fn of(dir: &DataDir) -> Vec<OtherManager> {
    [
        processes(dir),
        units(dir, Path::new(ENABLED)),
        Vec::from_iter(init_script(dir, Path::new("/etc"))),
    ]
    .concat()
}

/// The processes of a program that belong to a unit.
pub fn in_unit(program: &str, unit: &str) -> Vec<i32> {
    let is_it = |pid: &i32| {
        text(Path::new(&format!("/proc/{pid}/comm"))).trim() == program
            && crate::unit::of_process(*pid).is_some_and(|own| own == unit)
    };
    process::all().filter(is_it).collect()
}

/// Debian's repmgrd has no unit of its own.
fn init_script(dir: &DataDir, etc: &Path) -> Option<OtherManager> {
    let is_start = |name: &str| name.starts_with('S') && name.ends_with("repmgrd");
    let mut links = fs::read_dir(etc.join("rc2.d")).ok()?.flatten();
    let options = text(&etc.join("default/repmgrd"));
    let is_on = options.lines().any(|line| line.replace('"', "").trim() == "REPMGRD_ENABLED=yes");
    let is_enabled = is_on && links.any(|link| is_start(&link.file_name().to_string_lossy()));
    (is_enabled && leads_to(&options, dir)).then(|| OtherManager::Unit("repmgrd".to_owned()))
}

fn processes(dir: &DataDir) -> Vec<OtherManager> {
    let owner = fs::metadata(dir.path()).map_or(0, |it| it.uid());
    let manager = |pid: i32| {
        let proc = PathBuf::from(format!("/proc/{pid}"));
        let read = |name| text(&proc.join(name));
        let name = read("comm");
        if !name.starts_with("python") && !KNOWN.iter().any(|it| it.0 == name.trim()) {
            return None;
        }
        let arguments = read("cmdline");
        let mut first = arguments.split(['\0', ' ']).take(3).filter_map(|it| it.rsplit('/').next());
        let (program, _, default) = first.find_map(|word| KNOWN.iter().find(|it| it.0 == word))?;
        let is_allowed = [0, owner].contains(&proc.metadata().ok()?.uid());
        let cwd = proc.join("cwd");
        let relative = arguments
            .split('\0')
            .filter(|it| !it.is_empty())
            .map(|it| cwd.join(it).display().to_string());
        let options = format!(
            "{arguments} {} {} {default}",
            relative.collect::<Vec<_>>().join(" "),
            read("environ")
        );
        (is_allowed && leads_to(&options, dir)).then_some(OtherManager::Process { program, pid })
    };
    process::all().filter_map(manager).collect()
}

fn units(dir: &DataDir, enabled: &Path) -> Vec<OtherManager> {
    let manager = |entry: fs::DirEntry| {
        let unit = entry.file_name().into_string().ok()?;
        let (.., default) = KNOWN.iter().find(|it| unit.starts_with(it.1))?;
        let instance = unit.strip_suffix(".service")?.split_once('@').map_or("", |it| it.1);
        let options = format!("{} {default}", text(&entry.path()).replace("%i", instance));
        leads_to(&options, dir).then_some(OtherManager::Unit(unit))
    };
    fs::read_dir(enabled).into_iter().flatten().flatten().filter_map(manager).collect()
}

/// Whether these options, or a file that they name, contain the directory.
fn leads_to(options: &str, dir: &DataDir) -> bool {
    let own = dir.canonical();
    let is_own = |path: &Path| path.canonicalize().is_ok_and(|it| it == own);
    paths(options).any(|path| is_own(path) || paths(&text(path)).any(is_own))
}

fn paths(text: &str) -> impl Iterator<Item = &Path> {
    let words = text.split(|c: char| c.is_whitespace() || "\0='\",{}".contains(c));
    words.map(Path::new).filter(|path| path.is_absolute())
}

/// Empty for all but a small, ordinary file.
fn text(path: &Path) -> String {
    if !fs::metadata(path).is_ok_and(|it| it.is_file() && it.len() <= LONGEST_FILE) {
        return String::new();
    }
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_init_script_counts_while_it_is_enabled() {
        let temp = tempfile::tempdir().unwrap();
        let (etc, dir) = (temp.path(), DataDir::new(temp.path().join("rc2.d")));
        for name in ["rc2.d", "default"] {
            fs::create_dir(etc.join(name)).unwrap();
        }
        fs::write(etc.join("conf"), format!("data_directory='{}'", dir.path().display())).unwrap();
        let options = format!("REPMGRD_ENABLED=yes\nREPMGRD_CONF=\"{}/conf\"\n", etc.display());
        fs::write(etc.join("default/repmgrd"), options).unwrap();
        for (link, counts) in [("K01repmgrd", false), ("S01repmgrd", true)] {
            fs::write(etc.join("rc2.d").join(link), "").unwrap();
            assert_eq!(init_script(&dir, etc).is_some(), counts);
        }
    }

    #[test]
    fn only_the_unit_of_this_directory_counts() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().display();
        for name in ["main", "main2"] {
            fs::create_dir(temp.path().join(name)).unwrap();
            let config = format!("postgresql: {{data_dir: '{base}/{name}/'}}");
            fs::write(temp.path().join(format!("{name}.yml")), config).unwrap();
            let unit = format!("ExecStart=/usr/bin/patroni {base}/%i.yml\n");
            fs::write(temp.path().join(format!("patroni@{name}.service")), unit).unwrap();
        }
        let found = units(&DataDir::new(temp.path().join("main")), temp.path());
        assert_eq!(found, [OtherManager::Unit("patroni@main.service".to_owned())]);
    }
}
