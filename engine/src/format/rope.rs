//! Encoded bytes whose large values stay where they are: in a request, or in a page.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

/// Values, each with the offset at which the other bytes lack it, in ascending order.
pub type Values = Vec<(usize, Bytes)>;

#[derive(Clone, Debug, Default)]
pub struct Rope {
    between: Bytes,
    /// With their total size.
    values: Option<Arc<(Values, usize)>>,
}

impl Rope {
    pub fn new(between: Bytes, values: Values) -> Self {
        debug_assert!(
            values
                .iter()
                .map(|it| it.0)
                .chain([between.len()])
                .is_sorted()
        );
        let bytes = values.iter().map(|it| it.1.len()).sum();
        Self {
            between,
            values: (bytes > 0).then(|| Arc::new((values, bytes))),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.between.len() + self.values.as_ref().map_or(0, |it| it.1)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All but the values.
    #[inline]
    pub fn between(&self) -> &Bytes {
        &self.between
    }

    #[inline]
    pub fn values(&self) -> &[(usize, Bytes)] {
        self.values.as_ref().map_or(&[], |it| &it.0)
    }

    #[inline]
    pub fn into_parts(self) -> (Bytes, Values) {
        (
            self.between,
            self.values
                .map_or_else(Vec::new, |it| Arc::unwrap_or_clone(it).0),
        )
    }

    pub fn slices(&self) -> SmallVec<&[u8], 3> {
        let (mut slices, mut from) = (SmallVec::with_capacity(2 * self.values().len() + 1), 0);
        for (at, value) in self.values() {
            slices.extend([&self.between[from..*at], value]);
            from = *at;
        }
        slices.push(&self.between[from..]);
        slices
    }

    /// Passes its buffers to `take`, in order.
    pub fn for_each(&self, mut take: impl FnMut(Bytes)) {
        let mut from = 0;
        for (at, value) in self.values() {
            take(self.between.slice(from..*at));
            take(value.clone());
            from = *at;
        }
        take(self.between.slice(from..));
    }

    /// In one buffer, which is a copy if it has values.
    pub fn to_bytes(&self) -> Bytes {
        match self.values {
            None => self.between.clone(),
            Some(_) => self.slices().concat().into(),
        }
    }
}

impl<T: Into<Bytes>> From<T> for Rope {
    fn from(bytes: T) -> Self {
        Self {
            between: bytes.into(),
            values: None,
        }
    }
}

impl PartialEq for Rope {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Eq for Rope {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_come_first_last_and_side_by_side() {
        let values = [(0, "a"), (2, "de"), (2, "f"), (3, "h")];
        let rope = Rope::new("bcg".into(), values.map(|(at, it)| (at, it.into())).into());
        assert_eq!((rope.len(), rope.to_bytes()), (8, "abcdefgh".into()));
        let mut all = Vec::new();
        rope.for_each(|piece| all.extend(piece));
        assert_eq!(all, b"abcdefgh");
    }
}
