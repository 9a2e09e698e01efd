//! Tells a member's own data directory from a copy, for peers that cannot call the member.
//!
//! A directory becomes the member's *home* once a peer has accepted its process as that member. The
//! mark is a hash of where the directory is, so it does not fit a copy: that becomes a home only
//! after its process has answered at the member's URLs.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use engine::ids::MemberId;
use sha2::{Digest, Sha256};

use crate::config::Url;
use crate::whole_file;

/// The mark's file in `member`.
const NAME: &str = "stoa.home";

/// This process's data directory. Shared by all cores.
#[derive(Debug)]
pub struct Home {
    dir: PathBuf,
    /// `None` if the directory cannot be examined.
    id: Option<u64>,
    is_marked: AtomicBool,
}

impl Home {
    /// Looks for the mark of `member`, which advertises `urls`.
    pub fn read(data_dir: &Path, member: MemberId, urls: &[Url]) -> Self {
        let dir = data_dir.join("member");
        let id = identify(&dir, member, urls).ok();
        let found = std::fs::read_to_string(dir.join(NAME)).ok();
        let is_marked = AtomicBool::new(found == id.map(text_of));
        Self { dir, id, is_marked }
    }

    /// The directory's ID, if it is the member's home.
    pub(super) fn id(&self) -> Option<u64> {
        self.id.filter(|_| self.is_marked.load(Relaxed))
    }

    /// Records that a peer accepts this process as the member.
    pub(super) fn mark(&self) {
        let is_news = !self.is_marked.load(Relaxed) && !self.is_marked.swap(true, Relaxed);
        let Some(id) = self.id.filter(|_| is_news) else {
            return;
        };
        let dir = self.dir.clone();
        // Without the mark, the next process has to be called before it serves.
        let _ = runtime::background::start(move || {
            if let Err(error) = whole_file::write(&dir, NAME, &text_of(id)) {
                tracing::warn!(
                    file = %dir.join(NAME).display(),
                    %error,
                    "failed to write the data directory identity file"
                );
            }
        });
    }
}

fn text_of(id: u64) -> String {
    format!("{id:016x}\n")
}

/// A copy of the files has another inode and birth time. A snapshot of the volume keeps those, and
/// is told apart by its path or its host's names. Schemes and ports may change, as in a move to
/// TLS.
fn identify(dir: &Path, member: MemberId, urls: &[Url]) -> io::Result<u64> {
    let (found, system) = (dir.metadata()?, rustix::system::uname());
    let born = found.created().ok();
    let born = born.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let hosts: Vec<&str> = urls.iter().map(Url::server_name).collect();
    let hash = Sha256::digest(format!(
        "{member} {} {} {} {} {}",
        found.ino(),
        born.unwrap_or_default().as_nanos(),
        dir.canonicalize()?.display(),
        system.nodename().to_string_lossy(),
        hosts.join(",")
    ));
    Ok(u64::from_le_bytes(std::array::from_fn(|at| hash[at])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_marker_is_invalid_in_a_copy() {
        let root = tempfile::tempdir().unwrap();
        let (data, dir) = (root.path(), root.path().join("member"));
        let read = |member, url| Home::read(data, MemberId(member), &[Url::parse(url).unwrap()]);
        std::fs::create_dir(&dir).unwrap();
        let new = read(1, "http://a:1");
        assert_eq!(new.id(), None);
        whole_file::write(&dir, NAME, &text_of(new.id.unwrap())).unwrap();
        assert_eq!(read(1, "https://a:2").id(), new.id);
        assert_eq!(read(1, "http://b:1").id(), None);
        assert_eq!(read(2, "http://a:1").id(), None);
        let former = data.join("former");
        std::fs::rename(&dir, &former).unwrap();
        std::fs::create_dir(&dir).unwrap();
        std::fs::copy(former.join(NAME), dir.join(NAME)).unwrap();
        assert_eq!(read(1, "http://a:1").id(), None);
    }
}
