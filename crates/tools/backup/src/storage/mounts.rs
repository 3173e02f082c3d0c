//! Finds out whether the disk of a directory is not mounted, although `/etc/fstab` names one.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the mount point of the disk that `path` belongs on, if no disk is mounted there.
pub(super) fn missing_mount(path: &Path) -> Option<PathBuf> {
    let read = |file| Some(String::from_utf8_lossy(&fs::read(file).ok()?).into_owned());
    let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path));
    find(
        &read("/etc/fstab")?,
        &read("/proc/self/mountinfo")?,
        &path.ok()?,
    )
}

/// The same for the contents of the two files and an absolute path.
fn find(fstab: &str, mountinfo: &str, path: &Path) -> Option<PathBuf> {
    let expected = fstab
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(unescaped)
        // The root is always there, but in a chroot the system does not list it as mounted.
        .filter(|place| place.is_absolute() && place != Path::new("/") && path.starts_with(place))
        .max_by_key(|place| place.components().count())?;
    let mut mounted = mountinfo
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(unescaped);
    (!mounted.any(|place| place == expected)).then_some(expected)
}

/// Decodes a path in which spaces, tabs, line ends and backslashes are octal numbers after a backslash.
fn unescaped(field: &str) -> PathBuf {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n")];
    let text = escapes
        .iter()
        .fold(field.to_owned(), |text, (code, of)| text.replace(code, of));
    text.replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FSTAB: &str = "\
# /dev/sdz /srv ext4 defaults 0 0
UUID=1 / ext4 defaults 0 1
UUID=2\t/mnt/back\\040ups/  ext4 nofail 0 2
UUID=3 none swap sw 0 0
";
    const ROOT: &str = "28 1 8:1 / / rw,relatime - ext4 /dev/sda1 rw\n";

    #[test]
    fn a_disk_is_missing_if_fstab_names_it_and_nothing_is_mounted_there() {
        let found = |mountinfo: &str, path: &str| find(FSTAB, mountinfo, Path::new(path));
        let place = || Some(PathBuf::from("/mnt/back ups"));
        assert_eq!(found(ROOT, "/mnt/back ups"), place());
        assert_eq!(found(ROOT, "/mnt/back ups/etcd/a"), place());
        for elsewhere in ["/mnt/back", "/srv/etcd", "/none"] {
            assert_eq!(found(ROOT, elsewhere), None, "{elsewhere}");
        }
        let both = format!("{ROOT}29 28 8:2 / /mnt/back\\040ups rw - ext4 /dev/sdb1 rw\n");
        assert_eq!(found(&both, "/mnt/back ups/etcd"), None);
        assert_eq!(find("", ROOT, Path::new("/mnt")), None);
    }
}
