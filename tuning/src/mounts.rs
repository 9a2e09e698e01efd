//! The mounts of this process, for the device behind a directory and for the cgroups' limits.

use std::fs;
use std::path::Path;

pub use procfs::process::MountInfo;

/// The escapes that the kernel writes in `mountinfo` and `procfs` leaves as they are. The backslash
/// comes last, so that no text is decoded twice.
const ESCAPES: [(&str, &str); 7] = [
    ("\\040", " "),
    ("\\011", "\t"),
    ("\\012", "\n"),
    ("\\043", "#"),
    ("\\054", ","),
    ("\\075", "="),
    ("\\134", "\\"),
];

/// The mounts in `proc/self/mountinfo` below `root`, in the order in which they were made.
pub fn read(root: &Path) -> Vec<MountInfo> {
    let file = fs::read(root.join("proc/self/mountinfo")).unwrap_or_default();
    // Any user may make a mount whose name is not UTF-8, which must not hide the others.
    let text = String::from_utf8_lossy(&file);
    let mounts = text.lines().filter_map(|it| MountInfo::from_line(it).ok());
    mounts.map(unescaped).collect()
}

fn unescaped(mut mount: MountInfo) -> MountInfo {
    let plain = |text: &str| {
        let decode = |text: String, (escape, plain): (&str, &str)| text.replace(escape, plain);
        ESCAPES.into_iter().fold(text.to_owned(), decode)
    };
    mount.mount_point = plain(&mount.mount_point.to_string_lossy()).into();
    let texts = mount.super_options.values_mut().flatten();
    for text in texts
        .chain(&mut mount.mount_source)
        .chain([&mut mount.root])
    {
        *text = plain(text);
    }
    mount
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_decoded_once_and_a_foreign_name_hides_no_mount() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        let file = b"20 1 8:1 / /caf\xe9 rw - ext4 /dev/a rw\n\
            21 1 8:2 /a\\011b /c\\040d\\134040 rw - ext4 /dev/b rw\n";
        fs::write(root.path().join("proc/self/mountinfo"), file).unwrap();
        let mounts = read(root.path());
        assert_eq!(mounts[1].root, "/a\tb");
        assert_eq!(mounts[1].mount_point, Path::new("/c d\\040"));
    }
}
