//! A copy: a store that was restored from a backup to be looked at, and so keeps its revisions. If
//! it is started in place of a member that was backed up, that member's clients come to it. Then it
//! jumps after all (protocol.md, "The jump").

use std::path::Path;
use std::{fs, io};

use engine::node::cluster::markers::JUMP;
use serde::Deserialize;

use super::etcd;
use super::file::SnapshotFile;
use crate::config::Url;
use crate::fatal::Exit;
use crate::{store_dir, whole_file};

/// Has the client URLs of the members that were backed up, one on each line.
const ORIGINALS: &str = "member/stoa.originals";

/// A value of the bucket `members`.
#[derive(Deserialize)]
struct Member {
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
}

/// The client URLs of the members that `file` names.
pub(super) fn originals(file: &SnapshotFile) -> Result<Vec<String>, Exit> {
    let mut urls = Vec::new();
    if let Some(mut members) = file.bucket(etcd::MEMBERS)? {
        while let Some((_, value)) = members.next()? {
            let member: Member = serde_json::from_slice(value).map_err(|error| file.bad(&error))?;
            urls.extend(member.client_urls.into_iter().flatten());
        }
    }
    Ok(urls)
}

/// Makes the store in the data directory `dir` a copy of the members at `originals`.
pub(super) fn mark(dir: &Path, originals: &[String]) -> io::Result<()> {
    whole_file::write(dir, ORIGINALS, &originals.join("\n"))
}

/// Has the store in `dir` jump, if it is a copy and `client_urls` are an original's.
pub fn jump_if_in_place(dir: &Path, client_urls: &[Url]) -> Result<(), Exit> {
    let check = || {
        let originals = match fs::read_to_string(dir.join(ORIGINALS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read?,
        };
        let is_own = |url: &str| client_urls.iter().any(|own| own.as_str() == url);
        if originals.lines().any(is_own) {
            whole_file::write(&store_dir::of(dir), JUMP, "")?;
            whole_file::remove(&dir.join(ORIGINALS))?;
            whole_file::sync(&dir.join("member"))?;
        }
        Ok(())
    };
    check().map_err(|error| Exit::of_io(ORIGINALS, &error))
}
