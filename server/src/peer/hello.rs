//! The first message after the HTTP upgrade, and its answer. They settle the protocol version and
//! check that both sides belong to the same cluster. A hello keeps this layout in every version, so
//! that any two releases can name each other. 64 bytes, numbers little-endian:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | `STOAPEER` |
//! | 8 | 2 | the newest protocol version that the sender speaks |
//! | 10 | 2 | target core |
//! | 12 | 2 | number of shards |
//! | 14 | 2 | the sender's release level (see [`engine::level`]) |
//! | 16 | 8 | cluster ID |
//! | 24 | 8 | the sender's member ID |
//! | 32 | 8 | the intended receiver's member ID |
//! | 40 | 8 | heartbeat interval and election timeout, u32 each, milliseconds |
//! | 48 | 8 | run ID, chosen at random when the sending process starts |
//! | 56 | 2 | the oldest protocol version that the sender speaks |
//! | 58 | 2 | the [`Lane`] |
//! | 60 | 4 | CRC32C of bytes 0..60 |

use bytes::{Buf, BufMut, Bytes};
use engine::group::types::Members;
use engine::ids::MemberId;

use super::refusal::MISMATCH;
use crate::Core;
use crate::grpc::{Code, Status};

/// Rejection code: the sender was permanently removed from the cluster.
pub const REMOVED: Code = Code::NotFound;

/// Rejection code: the sender's release is too old for the cluster.
pub const OUTDATED: Code = Code::OutOfRange;

/// Rejection code: another process is running as the same member.
pub const DUPLICATE_MEMBER: Code = Code::AlreadyExists;

/// Rejection code: the sender has no data, or different data than the cluster.
pub const DATA_MISMATCH: Code = Code::DataLoss;

/// Rejection code: the sender is not known as a member. It answers with an introduction.
pub const STRANGER: Code = Code::PermissionDenied;

pub const HELLO_BYTES: usize = 64;

const MAGIC: &[u8; 8] = b"STOAPEER";

/// The protocol versions that this release speaks. A release that adds one keeps speaking that of
/// its predecessor, so that members can be upgraded one at a time.
pub const OLDEST: u16 = 7;
pub const NEWEST: u16 = STANDINGS;

/// From this version on, a connection carries the sender's standing before any other message.
pub const STANDINGS: u16 = 8;

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Entries, calls and all else that may be large.
    Bulk = 0,
    /// Heartbeats and other small messages, which must not wait in any buffer behind large ones.
    Urgent = 1,
    /// Backup heartbeats. Their sender reads nothing.
    Backup = 2,
    /// Nothing. Its end tells of the sender's death. Since protocol 8.
    Sentinel = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    pub core: u16,
    pub shards: u16,
    pub level: u16,
    pub cluster: u64,
    pub from: MemberId,
    pub to: MemberId,
    pub heartbeat_ms: u32,
    pub election_ms: u32,
    pub run: u64,
    pub oldest: u16,
    pub newest: u16,
    pub lane: Lane,
}

/// The payload of the frame that accepts a hello: these fields in order. Later versions may append
/// more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    pub run: u64,
    pub cores: u16,
    /// The newest protocol version that both speak.
    pub version: u16,
}

impl Welcome {
    pub fn encode(&self) -> Bytes {
        let (cores, version) = (self.cores.to_le_bytes(), self.version.to_le_bytes());
        [&self.run.to_le_bytes()[..], &cores, &version]
            .concat()
            .into()
    }

    /// # Errors
    /// It is too short, or names a version that was not offered.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, &'static str> {
        let mut read = || {
            Some(Self {
                run: bytes.try_get_u64_le().ok()?,
                cores: bytes.try_get_u16_le().ok()?,
                version: bytes.try_get_u16_le().ok()?,
            })
        };
        let welcome = read().filter(|it| (OLDEST..=NEWEST).contains(&it.version));
        welcome.ok_or("malformed peer handshake response")
    }
}

/// Why this member has no connection to one whose newest protocol version is `version`.
pub fn too_old(version: u16) -> String {
    format!("it speaks peer protocol {version}, but this member needs at least {OLDEST}; {UPDATE}")
}

const UPDATE: &str = "members run together only with the release before or after their own; \
                      upgrade one release at a time, or stop all members for the upgrade";

/// The hello that `core` of process `run` sends to member `to`.
pub fn to(core: &Core, to: MemberId, run: u64) -> Hello {
    let (about, context) = (core.about(), core.context());
    let ms = |ms: u64| u32::try_from(ms).unwrap_or(u32::MAX);
    Hello {
        core: context.core.0,
        shards: context.shards,
        level: context.level,
        cluster: about.cluster,
        from: about.member,
        to,
        heartbeat_ms: ms(context.timing.heartbeat_ms),
        election_ms: ms(context.timing.election_ms),
        run,
        oldest: OLDEST,
        newest: NEWEST,
        lane: Lane::Bulk,
    }
}

impl Hello {
    pub fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = Vec::with_capacity(HELLO_BYTES);
        bytes.put_slice(MAGIC);
        for short in [self.newest, self.core, self.shards, self.level] {
            bytes.put_u16_le(short);
        }
        for long in [self.cluster, self.from.0, self.to.0] {
            bytes.put_u64_le(long);
        }
        bytes.put_u32_le(self.heartbeat_ms);
        bytes.put_u32_le(self.election_ms);
        bytes.put_u64_le(self.run);
        bytes.put_u16_le(self.oldest);
        bytes.put_u16_le(self.lane as u16);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes.try_into().unwrap_or([0; HELLO_BYTES])
    }

    /// # Errors
    /// Wrong magic, checksum or lane. The message is meant for the sender's log.
    pub fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<Self, String> {
        let (mut fields, mut crc) = bytes.split_at(HELLO_BYTES - 4);
        if !fields.starts_with(MAGIC) {
            return Err("this is a Stoa peer port".to_owned());
        }
        if crc32c::crc32c(fields) != crc.get_u32_le() {
            return Err("peer handshake checksum mismatch".to_owned());
        }
        fields.advance(MAGIC.len());
        Ok(Self {
            newest: fields.get_u16_le(),
            core: fields.get_u16_le(),
            shards: fields.get_u16_le(),
            level: fields.get_u16_le(),
            cluster: fields.get_u64_le(),
            from: MemberId(fields.get_u64_le()),
            to: MemberId(fields.get_u64_le()),
            heartbeat_ms: fields.get_u32_le(),
            election_ms: fields.get_u32_le(),
            run: fields.get_u64_le(),
            oldest: fields.get_u16_le(),
            lane: *[Lane::Bulk, Lane::Urgent, Lane::Backup, Lane::Sentinel]
                .get(usize::from(fields.get_u16_le()))
                .ok_or("unknown peer connection type")?,
        })
    }

    /// The newest protocol version that the sender and this release both speak.
    ///
    /// # Errors
    /// There is none. Both members log the message, so it names them.
    pub fn agree(&self) -> Result<u16, String> {
        let version = self.newest.min(NEWEST);
        if version >= self.oldest.max(OLDEST) {
            return Ok(version);
        }
        let theirs = self.oldest.max(version);
        let own = theirs.clamp(OLDEST, NEWEST);
        Err(format!(
            "member {:x} speaks peer protocol {theirs}, and member {:x} protocol {own}; {UPDATE}",
            self.from, self.to
        ))
    }

    /// Validates a received hello against `own`, the one this node would send to that peer.
    ///
    /// # Errors
    /// The peer is not a compatible member of this cluster; the message explains why.
    pub fn check(&self, own: &Self, members: &Members) -> Result<(), Status> {
        let refused = |why| Err(Status::new(Code::FailedPrecondition, why));
        if self.cluster != own.cluster {
            // Both members log this text, so it names them.
            let ids = format!(
                "{MISMATCH}: member {:x} is in cluster {:x}, and member {:x} in cluster {:x}",
                self.from, self.cluster, own.from, own.cluster
            );
            // Member IDs depend only on flags, so they can match even when the data differs.
            if members.peers.contains_key(&self.from) {
                let why = format!(
                    "{ids}; they began with different data: from other snapshots, from etcd \
                     members that differed, or with another --initial-cluster; restore the \
                     mismatched member from the same snapshot as the others, or move its data \
                     aside and start it with --initial-cluster-state existing; if the others \
                     belong to a former cluster, stop them first"
                );
                return Err(Status::new(DATA_MISMATCH, why));
            }
            return refused(format!(
                "{ids}; --initial-cluster and --initial-cluster-token must be the same on all \
                 members; when restoring, use the same snapshot for all; to rejoin a restored \
                 cluster, start with --initial-cluster-state existing and no data directory"
            ));
        }
        if self.to != own.from {
            return refused(format!(
                "the member at this address is {:x}, not {:x}",
                own.from, self.to
            ));
        }
        if members.removed.contains(&self.from) {
            let why = format!("{:x} was removed from the cluster", self.from);
            return Err(Status::new(REMOVED, why));
        }
        if !members.peers.contains_key(&self.from) {
            let why = format!(
                "{:x} is not a member of cluster {:x}",
                self.from, own.cluster
            );
            return Err(Status::new(STRANGER, why));
        }
        if let Err(why) = members.check_level(self.level) {
            return Err(Status::new(OUTDATED, why.to_string()));
        }
        if self.shards != own.shards {
            return refused(format!(
                "member {:x} has {}, and member {:x} has {}; if this persists, move the \
                 new member's data aside and start it with the cluster's --shards",
                self.from,
                client::plural(self.shards, "shard"),
                own.from,
                own.shards
            ));
        }
        Ok(())
    }

    /// Whether both use the same heartbeat interval and election timeout.
    pub fn has_timers_of(&self, own: &Self) -> bool {
        (self.heartbeat_ms, self.election_ms) == (own.heartbeat_ms, own.election_ms)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub const OWN: Hello = Hello {
        core: 3,
        shards: 4,
        level: 8,
        cluster: 5,
        from: MemberId(6),
        to: MemberId(7),
        heartbeat_ms: 100,
        election_ms: 1000,
        run: 8,
        oldest: OLDEST,
        newest: NEWEST,
        lane: Lane::Backup,
    };

    #[test]
    fn newest_common_version_is_negotiated() {
        let agree = |oldest, newest| {
            Hello {
                oldest,
                newest,
                ..OWN
            }
            .agree()
        };
        assert_eq!(agree(OLDEST, NEWEST + 1), Ok(NEWEST));
        assert_eq!(agree(OLDEST - 1, OLDEST), Ok(OLDEST));
        let why = agree(6, 6).unwrap_err();
        assert!(why.starts_with("member 6 speaks peer protocol 6, and member 7 protocol 7"));
        assert!(agree(NEWEST + 1, NEWEST + 2).is_err());
    }

    #[test]
    fn hello_round_trips_and_detects_corruption() {
        let bytes = OWN.encode();
        assert_eq!(Hello::decode(&bytes), Ok(OWN));
        for at in 0..HELLO_BYTES {
            let mut other = bytes;
            other[at] ^= 1;
            assert!(Hello::decode(&other).is_err(), "byte {at}");
        }
    }

    #[test]
    fn mutated_hello_with_valid_checksum_never_panics() {
        let mut members = Members::default();
        members.peers.insert(OWN.from, Default::default());
        testkit::mutate::feed(1, 10_000, &[&OWN.encode()], |bytes| {
            let mut sealed = bytes.to_vec();
            sealed.resize(HELLO_BYTES - 4, 0);
            sealed.put_u32_le(crc32c::crc32c(&sealed));
            if let Ok(hello) = Hello::decode(&sealed.try_into().expect("its length")) {
                assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
                let _ = hello.check(&OWN, &members);
            }
        });
    }

    #[test]
    fn mismatched_hello_is_rejected_with_reason() {
        let theirs = Hello {
            from: OWN.to,
            to: OWN.from,
            ..OWN
        };
        let mut members = Members::default();
        members.peers.insert(OWN.to, Default::default());
        assert_eq!(theirs.check(&OWN, &members), Ok(()));
        let refused = |theirs: Hello, members: &Members, part: &str| {
            let why = theirs.check(&OWN, members).expect_err("refused").message;
            assert!(why.contains(part), "{why}");
        };
        let other = Hello {
            cluster: 9,
            ..theirs
        };
        refused(other, &members, "--initial-cluster-state existing");
        refused(other, &Members::default(), "--initial-cluster-token");
        let ids = "member 7 is in cluster 9, and member 6 in cluster 5";
        refused(other, &members, ids);
        refused(
            Hello {
                to: MemberId(9),
                ..theirs
            },
            &members,
            "the member at this address is 6",
        );
        refused(
            Hello {
                shards: 9,
                ..theirs
            },
            &members,
            "member 7 has 9 shards, and member 6 has 4",
        );
        refused(theirs, &Members::default(), "7 is not a member");
        members.level = 9;
        refused(
            theirs,
            &members,
            "format 5 is newer than this release supports (4)",
        );
        members.removed.insert(OWN.to);
        refused(theirs, &members, "7 was removed");
    }
}
