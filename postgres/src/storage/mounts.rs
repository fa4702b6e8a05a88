//! Tells a directory that is new from one whose disk is not mounted yet. A service may start before a disk with `nofail`
//! or `_netdev`, and the unit of a package cannot name the directories of a later configuration.

use std::fs;
use std::path::{Path, PathBuf};

/// Fails if the directory has no files, and `/etc/fstab` puts it on a file system that is not mounted.
pub fn check(dir: &Path) -> Result<(), String> {
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }
    let [Ok(wanted), Ok(mounted)] = ["/etc/fstab", "/proc/self/mounts"].map(fs::read_to_string)
    else {
        return Ok(());
    };
    missing(dir, &wanted, &mounted).map_or(Ok(()), |point| {
        Err(format!("{} is not mounted: mount it, or remove it from /etc/fstab", point.display()))
    })
}

fn missing(dir: &Path, wanted: &str, mounted: &str) -> Option<PathBuf> {
    let real = dir
        .ancestors()
        .find_map(|it| Some(it.canonicalize().ok()?.join(dir.strip_prefix(it).ok()?)))?;
    // Only these are resolved, since an unrelated share may hang. A chroot lists no mount for its root.
    let mut above = mount_points(wanted)
        .filter(|point| {
            point.parent().is_some() && (dir.starts_with(point) || real.starts_with(point))
        })
        .map(|point| point.canonicalize().unwrap_or(point));
    above.find(|point| mount_points(mounted).all(|it| it != *point))
}

/// The second column, see fstab(5).
fn mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.filter_map(|line| Some(line.split_whitespace().nth(1)?.replace(r"\040", " ").into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_mount_above_the_directory_counts() {
        let wanted = "a / ext4\n#b /no/old ext4\nc none swap\nd\t/no/a\\040b/ xfs nofail\n";
        let missing = |dir, mounted| missing(Path::new(dir), wanted, mounted);
        assert_eq!(missing("/no/a b/pg", ""), Some("/no/a b".into()));
        assert_eq!(missing("/no/a b/pg", r"d /no/a\040b xfs rw"), None);
        assert_eq!((missing("/no/a bc", ""), missing("/no/old/pg", "")), (None, None));
    }
}
