//! The package: all files of a converted cluster that are not links, and the names of the relations that are. From
//! PostgreSQL 15 on, databases and relations keep the names of their files. All functions block on the disk.
//!
//! It is a sequence of entries. Each has a line `KIND LENGTH STORED PATH`, and a file then its `STORED` first bytes; the
//! rest of it is zeros. Only keepers of one group read it, while the upgrade lasts.

use super::switch::CONFIGURATION;
use super::{UpgradeDirs, version_dir};
use crate::datadir::DataDir;
use crate::owner::SystemUser;
use crate::storage;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

/// No entry has a longer line.
const LONGEST_LINE: u64 = 4096;

/// The linked relations, by their directories in the new cluster.
type LinkedRelations = BTreeMap<PathBuf, BTreeSet<String>>;

/// A package that is being written.
#[derive(Debug)]
pub struct PackageFile {
    file: BufWriter<File>,
    hash: Sha256,
    bytes: u64,
}

impl PackageFile {
    /// Creates the file, readable like the other files of the node's data.
    pub fn create(path: &Path, dirs: &UpgradeDirs) -> io::Result<Self> {
        let file = BufWriter::with_capacity(
            1 << 20,
            create_file(path, mode_of(&dirs.data)?, &dirs.owner)?,
        );
        Ok(Self { file, hash: Sha256::new(), bytes: 0 })
    }

    /// Returns the hash and the size.
    pub fn finish(mut self) -> io::Result<(String, u64)> {
        self.file.flush()?;
        Ok((hex::encode(self.hash.finalize()), self.bytes))
    }
}

impl Write for PackageFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.hash.update(bytes);
        self.bytes += u64::try_from(bytes.len()).unwrap_or_default();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes the package of `new`. Fails if a linked file has changed after `stopped`: no standby would have that change.
pub fn pack(new: &DataDir, stopped: SystemTime, out: &mut PackageFile) -> io::Result<()> {
    let major = new.major().ok_or_else(|| io::Error::other("pg_upgrade has left no PG_VERSION"))?;
    let mut waiting = vec![PathBuf::new()];
    while let Some(dir) = waiting.pop() {
        let is_tablespace = dir.parent() == Some(Path::new("pg_tblspc"));
        let own = if is_tablespace { version_dir(&new.join(&dir), major) } else { None };
        for entry in fs::read_dir(new.join(&dir))? {
            let entry = entry?;
            let path = dir.join(entry.file_name());
            if is_left_out(&path) || is_tablespace && Some(entry.path()) != own {
                continue;
            }
            let meta = fs::metadata(entry.path())?;
            if meta.is_dir() {
                writeln!(out, "dir 0 0 {}", path.display())?;
                waiting.push(path);
            } else if meta.nlink() == 1 {
                pack_file(&entry.path(), &path, meta.len(), out)?;
            } else if meta.modified()? > stopped {
                return Err(io::Error::other(format!(
                    "{} was changed while pg_upgrade ran",
                    path.display()
                )));
            } else if relation_of(&path) == path.file_name().and_then(|name| name.to_str()) {
                writeln!(out, "link 0 0 {}", path.display())?;
            }
        }
    }
    Ok(())
}

/// Each node has its own configuration. The logical slots of the primary would hold back WAL on a standby.
fn is_left_out(path: &Path) -> bool {
    path.parent() == Some(Path::new("pg_replslot"))
        || CONFIGURATION.iter().chain(&["postmaster.opts"]).any(|name| path == Path::new(name))
}

fn pack_file(from: &Path, path: &Path, length: u64, out: &mut PackageFile) -> io::Result<()> {
    if path.starts_with("pg_wal") {
        // A segment has only a few records.
        let content = fs::read(from)?;
        let mut pages = content.chunks(8192);
        let used = pages
            .rposition(|page| page != [0; 8192])
            .map_or(0, |last| (last + 1) * 8192)
            .min(content.len());
        writeln!(out, "file {length} {used} {}", path.display())?;
        return out.write_all(content.get(..used).unwrap_or_default());
    }
    writeln!(out, "file {length} {length} {}", path.display())?;
    copy_exactly(&mut File::open(from)?, out, length)
}

fn copy_exactly(from: &mut impl io::Read, to: &mut impl Write, bytes: u64) -> io::Result<()> {
    if io::copy(&mut from.take(bytes), to)? == bytes {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// The relation that a fork or a segment belongs to.
fn relation_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()?.split(['.', '_']).next()
}

/// Makes the new directory from a package and the relation files of the stopped old cluster.
pub fn assemble(dirs: &UpgradeDirs, package: &Path, major: u32) -> io::Result<()> {
    let (new, owner, mode) = (&dirs.new, &dirs.owner, mode_of(&dirs.data)?);
    create_dir(new.path(), mode, owner)?;
    // The removal of an incomplete directory finds its files in the tablespaces by this.
    new.write("PG_VERSION", format!("{major}\n").as_bytes(), owner).map_err(io::Error::other)?;
    create_dir(&new.join("pg_tblspc"), mode, owner)?;
    for link in storage::tablespace_links(&dirs.data) {
        if let (Ok(location), Some(name)) = (fs::read_link(&link), link.file_name()) {
            let own = new.join("pg_tblspc").join(name);
            std::os::unix::fs::symlink(location, &own)?;
            owner.chown(&own).map_err(io::Error::other)?;
        }
    }
    let linked =
        unpack(&mut BufReader::with_capacity(1 << 20, File::open(package)?), new, mode, owner)?;
    linked.iter().try_for_each(|(dir, relations)| link(dirs, dir, relations))
}

fn unpack(
    from: &mut impl BufRead,
    new: &DataDir,
    mode: u32,
    owner: &SystemUser,
) -> io::Result<LinkedRelations> {
    let mut linked = LinkedRelations::new();
    loop {
        let mut line = String::new();
        if from.take(LONGEST_LINE).read_line(&mut line)? == 0 {
            return Ok(linked);
        }
        let invalid =
            || io::Error::other(format!("the package has an invalid entry: {}", line.trim_end()));
        match parse_entry(&line).ok_or_else(invalid)? {
            ("dir", _, _, path) => create_dir(&new.join(path), mode, owner)?,
            ("file", length, stored, path) => {
                let mut file = create_file(&new.join(path), mode, owner)?;
                copy_exactly(from, &mut file, stored)?;
                if stored < length {
                    file.set_len(length)?;
                }
            }
            ("link", _, _, path) => {
                let (dir, relation) = path.parent().zip(relation_of(path)).ok_or_else(invalid)?;
                linked.entry(dir.to_owned()).or_default().insert(relation.to_owned());
            }
            _ => return Err(invalid()),
        }
    }
}

fn parse_entry(line: &str) -> Option<(&str, u64, u64, &Path)> {
    let mut words = line.strip_suffix('\n')?.splitn(4, ' ');
    let (kind, length, stored) =
        (words.next()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    let path = Path::new(words.next()?);
    let is_inside = path.file_name().is_some()
        && path.components().all(|part| matches!(part, Component::Normal(_)));
    (is_inside && stored <= length).then_some((kind, length, stored, path))
}

/// Links each fork and segment that this node has. A standby has no files of an unlogged relation but its init fork,
/// and the package has that.
fn link(dirs: &UpgradeDirs, dir: &Path, relations: &BTreeSet<String>) -> io::Result<()> {
    let (new, old) = (dirs.new.join(dir), old_dir(&dirs.data, dir)?);
    let mut absent = relations.clone();
    for entry in fs::read_dir(&old)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        if relation_of(Path::new(&name)).is_some_and(|it| relations.contains(it))
            && !text.ends_with("_init")
        {
            // pg_upgrade leaves an empty map of a relation alone, so the package may have one.
            drop(fs::remove_file(new.join(&name)));
            fs::hard_link(old.join(&name), new.join(&name))?;
            absent.remove(&*text);
        }
    }
    match absent.iter().find(|relation| !new.join(format!("{relation}_init")).exists()) {
        Some(relation) => {
            Err(io::Error::other(format!("{} is missing", old.join(relation).display())))
        }
        None => Ok(()),
    }
}

/// The directory of a database in the old cluster. In a tablespace, its path has the version.
fn old_dir(old: &DataDir, dir: &Path) -> io::Result<PathBuf> {
    let parts: Vec<_> = dir.iter().collect();
    let [links, tablespace, _, database] = parts.as_slice() else { return Ok(old.join(dir)) };
    let location = old.join(links).join(tablespace);
    let own = old.major().and_then(|major| version_dir(&location, major));
    own.map(|own| own.join(database))
        .ok_or_else(|| io::Error::other(format!("tablespace {} is missing", location.display())))
}

fn mode_of(data: &DataDir) -> io::Result<u32> {
    Ok(fs::metadata(data.join("base"))?.mode() & 0o750)
}

fn create_dir(path: &Path, mode: u32, owner: &SystemUser) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    owner.chown(path).map_err(io::Error::other)
}

/// `mode` is that of the directories.
fn create_file(path: &Path, mode: u32, owner: &SystemUser) -> io::Result<File> {
    let file =
        File::options().create(true).write(true).truncate(true).mode(mode & 0o640).open(path)?;
    if mode & 0o040 != 0 {
        // The umask may have limited it.
        file.set_permissions(fs::Permissions::from_mode(0o640))?;
    }
    owner.chown(path).map_err(io::Error::other)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn damaged_entries_stay_inside_the_directory(
            line in damage::near(&["file 8192 100 base/5/1259\n", "link 0 0 pg_tblspc/7/PG_18_1/5/16384\n", "dir 0 0 ../x\n"]),
        ) {
            if let Some((_, length, stored, path)) = parse_entry(&line) {
                proptest::prop_assert!(stored <= length && path.is_relative() && path.iter().all(|part| part != ".."));
            }
        }
    }

    #[test]
    fn a_linked_file_that_has_changed_since_the_stop_is_rejected() {
        let root = tempfile::tempdir().unwrap();
        let old = DataDir::new(root.path().join("data"));
        let dirs = UpgradeDirs::new(&old, root.path(), &SystemUser::current());
        for dir in [&old, &dirs.new] {
            fs::create_dir_all(dir.join("base/5")).unwrap();
        }
        fs::write(dirs.new.join("PG_VERSION"), "18\n").unwrap();
        fs::write(old.join("base/5/16384"), "rows").unwrap();
        fs::hard_link(old.join("base/5/16384"), dirs.new.join("base/5/16384")).unwrap();
        let packed = |stopped| {
            pack(
                &dirs.new,
                stopped,
                &mut PackageFile::create(&root.path().join("p"), &dirs).unwrap(),
            )
        };
        packed(SystemTime::now()).unwrap();
        assert!(
            packed(SystemTime::UNIX_EPOCH).unwrap_err().to_string().contains("16384 was changed")
        );
    }
}
