//! Which kinds of alarm are active, for the checks that precede every write.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use crate::error::Error;
use crate::ids::MemberId;

/// etcd's enum value for the NOSPACE alarm.
pub const ALARM_NO_SPACE: u8 = 1;
/// etcd's enum value for the CORRUPT alarm.
pub const ALARM_CORRUPT: u8 = 2;
/// Marks the standby of a migration, and is hidden from clients. A restore raises it for member 0,
/// and the first follower again for the ID of the cluster that it follows.
pub const ALARM_STANDBY: u8 = 128;
/// Marks a restored store until its jump (protocol.md, "The jump"), and is hidden from clients.
pub const ALARM_JUMP: u8 = 129;
/// The only alarm of that kind.
pub const JUMP_DUE: (u64, u8) = (0, ALARM_JUMP);

/// Whether a store can have an alarm of this kind.
pub fn is_known(kind: u8) -> bool {
    matches!(
        kind,
        ALARM_NO_SPACE | ALARM_CORRUPT | ALARM_STANDBY | ALARM_JUMP
    )
}

/// A copy of core 0's alarm list, without the members.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct ActiveAlarms {
    no_space: AtomicBool,
    corrupt: AtomicBool,
    /// A CORRUPT alarm names this member.
    own_corrupt: AtomicBool,
    standby: AtomicBool,
}

impl ActiveAlarms {
    /// Whether the NOSPACE alarm is active.
    pub fn no_space(&self) -> bool {
        self.no_space.load(SeqCst)
    }

    /// Whether this cluster is the standby of a migration.
    pub fn is_standby(&self) -> bool {
        self.standby.load(SeqCst)
    }

    /// # Errors
    /// This cluster is a standby, which clients cannot change.
    pub fn check_not_standby(&self) -> Result<(), Error> {
        match self.is_standby() {
            true => Err(Error::Standby),
            false => Ok(()),
        }
    }

    /// # Errors
    /// The CORRUPT alarm is active or this cluster is a standby. Both reject all writes.
    pub fn check_writable(&self) -> Result<(), Error> {
        self.check_not_corrupt()?;
        self.check_not_standby()
    }

    /// # Errors
    /// The CORRUPT alarm is active.
    pub fn check_not_corrupt(&self) -> Result<(), Error> {
        match self.corrupt.load(SeqCst) {
            true => Err(Error::Corrupt),
            false => Ok(()),
        }
    }

    /// # Errors
    /// A CORRUPT alarm names this member, so its data may be wrong.
    pub fn check_readable(&self) -> Result<(), Error> {
        match self.own_corrupt.load(SeqCst) {
            true => Err(Error::OwnDataCorrupt),
            false => Ok(()),
        }
    }

    /// Publishes the kinds of `alarms`, which are `(member, kind)`, at the member `own`.
    pub(crate) fn publish(&self, alarms: &BTreeSet<(u64, u8)>, own: MemberId) {
        let is_named = alarms.contains(&(own.0, ALARM_CORRUPT));
        self.own_corrupt.store(is_named, SeqCst);
        let has = |wanted| alarms.iter().any(|(_, kind)| *kind == wanted);
        self.no_space.store(has(ALARM_NO_SPACE), SeqCst);
        self.corrupt.store(has(ALARM_CORRUPT), SeqCst);
        self.standby.store(has(ALARM_STANDBY), SeqCst);
    }
}
