//! A version as the index keeps it, in 32 bytes.

use std::borrow::Cow;

use super::version::{PageId, PageSlot, Value, Version};
use crate::format::varint;
use crate::ids::Revision;

const INLINE_BYTES: usize = 23;
const IS_PUT: u64 = 1;
const HAS_LEASE: u64 = 2;
const FLAG_BITS: u32 = 2;

#[derive(Clone, Debug)]
pub enum Packed {
    /// LEB128 numbers: the sub-revision with the flags; for a put, the value's length, the key's
    /// age, version, file, block and slot; then the lease, if any.
    Inline {
        main: i64,
        numbers: [u8; INLINE_BYTES],
    },
    /// A staged version, or one whose numbers do not fit.
    Boxed { main: i64, version: Box<Version> },
}

const _: () = assert!(size_of::<Packed>() == 32);

impl From<Version> for Packed {
    #[inline]
    fn from(version: Version) -> Self {
        let main = version.revision.main;
        match inline(&version) {
            Some(numbers) => Self::Inline { main, numbers },
            None => Self::Boxed {
                main,
                version: Box::new(version),
            },
        }
    }
}

impl Packed {
    /// Whether `version` needs a box for good, because its numbers are too large.
    #[inline]
    pub fn is_oversized(version: &Version) -> bool {
        !matches!(version.value, Value::Staged(_)) && inline(version).is_none()
    }

    pub fn is_boxed(&self) -> bool {
        self.boxed().is_some()
    }

    #[inline]
    pub fn boxed(&self) -> Option<&Version> {
        match self {
            Self::Inline { .. } => None,
            Self::Boxed { version, .. } => Some(version),
        }
    }

    #[inline]
    pub fn main(&self) -> i64 {
        let (Self::Inline { main, .. } | Self::Boxed { main, .. }) = self;
        *main
    }

    #[inline]
    pub fn revision(&self) -> Revision {
        match self {
            Self::Inline { main, numbers } => {
                Revision::new(*main, (take(&mut &numbers[..]) >> FLAG_BITS) as i64)
            }
            Self::Boxed { version, .. } => version.revision,
        }
    }

    #[inline]
    pub fn is_delete(&self) -> bool {
        match self {
            Self::Inline { numbers, .. } => u64::from(numbers[0]) & IS_PUT == 0,
            Self::Boxed { version, .. } => version.is_delete(),
        }
    }

    /// `None` for a delete.
    #[inline(always)]
    pub fn value_len(&self) -> Option<u32> {
        match self {
            Self::Inline { numbers, .. } => {
                let numbers = &mut &numbers[..];
                (take(numbers) & IS_PUT != 0).then(|| take(numbers) as u32)
            }
            Self::Boxed { version, .. } => {
                (!version.is_delete()).then(|| version.value_len() as u32)
            }
        }
    }

    pub fn lease(&self) -> i64 {
        match self {
            Self::Inline { numbers, .. } if u64::from(numbers[0]) & HAS_LEASE == 0 => 0,
            _ => self.unpack().lease,
        }
    }

    /// The version, if its value is not in a page yet.
    pub fn staged(&self) -> Option<&Version> {
        self.boxed()
            .filter(|it| matches!(it.value, Value::Staged(_)))
    }

    /// Puts the value in `slot`, and returns where it was.
    pub fn move_to(&mut self, slot: PageSlot) -> Value {
        let value = Value::Sealed(slot);
        let moved = Self::from(Version {
            value,
            ..*self.unpack()
        });
        match std::mem::replace(self, moved) {
            Self::Boxed { version, .. } => version.value,
            inline => inline.unpack().into_owned().value,
        }
    }

    #[inline(always)]
    pub fn unpack(&self) -> Cow<'_, Version> {
        let (main, numbers) = match self {
            Self::Inline { main, numbers } => (*main, &mut &numbers[..]),
            Self::Boxed { version, .. } => return Cow::Borrowed(version),
        };
        let first = take(numbers);
        let mut version = Version::tombstone(Revision::new(main, (first >> FLAG_BITS) as i64));
        if first & IS_PUT != 0 {
            let len = take(numbers) as u32;
            version.create_revision = main.wrapping_sub(take(numbers) as i64);
            version.version = take(numbers) as i64;
            let (file, block) = (take(numbers) as u32, take(numbers) as u32);
            let slot = take(numbers) as u32;
            let page = PageId { file, block };
            version.value = Value::Sealed(PageSlot { page, slot, len });
        }
        if first & HAS_LEASE != 0 {
            version.lease = take(numbers) as i64;
        }
        Cow::Owned(version)
    }
}

#[inline(always)]
fn take(numbers: &mut &[u8]) -> u64 {
    let number;
    (number, *numbers) = match **numbers {
        [one @ ..0x80, ref rest @ ..] => (one.into(), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        _ => take_long(numbers),
    };
    number
}

#[inline(never)]
fn take_long(mut numbers: &[u8]) -> (u64, &[u8]) {
    (
        varint::take(&mut numbers).expect("the number was packed"),
        numbers,
    )
}

#[inline]
fn inline(version: &Version) -> Option<[u8; INLINE_BYTES]> {
    let (mut numbers, mut at) = ([0; INLINE_BYTES], 0);
    let mut put = |mut number: u64| {
        while number >= 0x80 {
            *numbers.get_mut(at)? = number as u8 | 0x80;
            (at, number) = (at + 1, number >> 7);
        }
        *numbers.get_mut(at)? = number as u8;
        at += 1;
        Some(())
    };
    let Revision { main, sub } = version.revision;
    let first = u64::from(u32::try_from(sub).ok()?) << FLAG_BITS;
    let first = first | if version.lease == 0 { 0 } else { HAS_LEASE };
    match version.value {
        Value::Staged(_) => return None,
        Value::Deleted => put(first)?,
        Value::Sealed(PageSlot { page, slot, len }) => {
            put(first | IS_PUT)?;
            put(len.into())?;
            put(main.wrapping_sub(version.create_revision) as u64)?;
            put(version.version as u64)?;
            for number in [page.file, page.block, slot] {
                put(number.into())?;
            }
        }
    }
    if version.lease != 0 {
        put(version.lease as u64)?;
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_any_size_come_back() {
        for (bits, lease) in (0..63).flat_map(|bits| [0, 1, -1, i64::MAX].map(|it| (bits, it))) {
            let (large, small) = (1 << bits, 1 << (bits / 2));
            let page = PageId {
                file: small,
                block: small - 1,
            };
            let version = Version {
                revision: Revision::new(large + 1, small.into()),
                create_revision: 1,
                version: large,
                lease,
                value: Value::Sealed(PageSlot {
                    page,
                    slot: 3,
                    len: small,
                }),
            };
            let packed = Packed::from(version.clone());
            assert_eq!(*packed.unpack(), version);
            assert_eq!(
                (packed.revision(), packed.lease()),
                (version.revision, lease)
            );
        }
    }
}
