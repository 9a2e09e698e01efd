//! Goes through the endpoints for members whose data may be copied: those that have a quorum and
//! no CORRUPT alarm.

use std::rc::Rc;

use client::{Options, Status};
use proto::etcdserverpb::ResponseHeader;

use super::cluster::Remote;
use super::error::Error;

/// One endpoint, and what it said when it was first called.
pub struct Member {
    /// With only this endpoint.
    pub options: Options,
    pub remote: Rc<Remote>,
    pub header: ResponseHeader,
    /// See [`Remote::dials`].
    pub dials: usize,
    /// The IDs that have a CORRUPT alarm.
    pub corrupt: Vec<u64>,
}

impl Member {
    /// Fails if a CORRUPT alarm concerns the member.
    pub async fn connect(options: Options) -> Result<Self, Error> {
        let remote = Remote::new(options.clone())?;
        let lost = |status: Status| match status.code {
            // This passes without a change of the options.
            Status::DATA_LOSS => remote.error(&Status::unavailable(status.message)),
            _ => remote.error(&status),
        };
        // A member that is cut off would serve old data.
        let header = remote.header().await.map_err(lost)?;
        let dials = remote.dials();
        let corrupt = remote.corrupt_members().await.map_err(lost)?;
        let id = header.member_id;
        if corrupt.contains(&id) || corrupt.contains(&0) {
            let endpoint = options.endpoints.join(",");
            return Err(Error::Alarmed {
                endpoint,
                member: id,
            });
        }
        Ok(Self {
            options,
            remote,
            header,
            dials,
            corrupt,
        })
    }

    pub fn id(&self) -> u64 {
        self.header.member_id
    }
}

/// Yields each such member once, in the order of the endpoints.
pub struct Members {
    options: Options,
    left: std::vec::IntoIter<String>,
    seen: Vec<u64>,
    failure: Option<Error>,
}

impl Members {
    pub fn except(options: &Options, left_out: &[u64]) -> Self {
        Self {
            options: options.clone(),
            left: options.endpoints.clone().into_iter(),
            seen: left_out.to_vec(),
            failure: None,
        }
    }

    pub async fn next(&mut self) -> Option<Member> {
        loop {
            let options = Options {
                endpoints: vec![self.left.next()?],
                ..self.options.clone()
            };
            match Member::connect(options).await {
                Ok(member) if self.seen.contains(&member.id()) => {}
                Ok(member) => {
                    self.seen.push(member.id());
                    return Some(member);
                }
                Err(why) => self.note(why),
            }
        }
    }

    /// Notes why a member did not serve. That one is down says least.
    pub fn note(&mut self, why: Error) {
        if self.failure.as_ref().is_none_or(Error::is_transient) {
            self.failure = Some(why);
        }
    }

    /// Why no member served.
    pub fn failure(self) -> Error {
        self.failure.unwrap_or(Error::NoMember)
    }
}
