//! Cache-friendly key search for leaf and inner nodes. For each key, a node stores its "head": the
//! eight bytes after the node's common prefix. Most comparisons need only the heads.

/// Maximum number of keys in a node.
pub(super) const CAP: usize = 64;

/// Of the shared prefix, this much is kept in the node. Reading it from a key takes two cache
/// misses.
const PREFIX_BYTES: usize = 48;

#[derive(Debug)]
pub(super) struct Heads {
    /// Length of a prefix that all keys share (not always the longest).
    shared: usize,
    prefix: [u8; PREFIX_BYTES],
    len: usize,
    heads: [u64; CAP],
}

impl Heads {
    pub fn new() -> Self {
        Self {
            shared: 0,
            prefix: [0; PREFIX_BYTES],
            len: 0,
            heads: [0; CAP],
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Recomputes the prefix and heads from `len` sorted keys.
    pub fn rebuild<'a>(&mut self, len: usize, key: impl Fn(usize) -> &'a [u8]) {
        self.len = len;
        if len == 0 {
            self.shared = 0;
            return;
        }
        self.shared = shared_len(key(0), key(len - 1));
        self.refill(key);
    }

    /// Adds the head of a key inserted at `place`. `key` must already reflect the insertion.
    pub fn insert<'a>(&mut self, place: usize, key: impl Fn(usize) -> &'a [u8]) {
        assert!(self.len < CAP);
        let new = key(place);
        self.heads.copy_within(place..self.len, place + 1);
        self.len += 1;
        let shared = match self.len {
            1 => new.len(),
            _ => shared_len(new, key(usize::from(place == 0))).min(self.shared),
        };
        if shared == self.shared && self.len > 1 {
            self.heads[place] = head(new, shared);
        } else {
            self.shared = shared;
            self.refill(key);
        }
    }

    pub fn remove(&mut self, place: usize) {
        self.heads.copy_within(place + 1..self.len, place);
        self.len -= 1;
    }

    /// The position of `wanted` (`Ok`) or its insertion point (`Err`).
    pub fn search<'a>(
        &self,
        wanted: &[u8],
        key: impl Fn(usize) -> &'a [u8],
    ) -> Result<usize, usize> {
        if self.len == 0 {
            return Err(0);
        }
        let prefix = self.prefix.get(..self.shared).unwrap_or_else(|| key(0));
        let common = self.shared.min(wanted.len());
        match wanted[..common].cmp(&prefix[..common]) {
            std::cmp::Ordering::Less => return Err(0),
            std::cmp::Ordering::Greater => return Err(self.len),
            std::cmp::Ordering::Equal if common < self.shared => return Err(0),
            std::cmp::Ordering::Equal => {}
        }
        self.search_shared(wanted, key)
    }

    /// Exact-match lookup. Unlike [`Self::search`], it skips the shared prefix, which saves a cache
    /// miss. A key with a different prefix still fails the final full comparison.
    pub fn find<'a>(&self, wanted: &[u8], key: impl Fn(usize) -> &'a [u8]) -> Option<usize> {
        if wanted.len() < self.shared {
            return None;
        }
        self.search_shared(wanted, key).ok()
    }

    fn search_shared<'a>(
        &self,
        wanted: &[u8],
        key: impl Fn(usize) -> &'a [u8],
    ) -> Result<usize, usize> {
        let wanted_head = head(wanted, self.shared);
        let heads = &self.heads[..self.len];
        // Scan linearly: the node is usually not in the CPU cache, and these loads are independent,
        // unlike those of a binary search.
        let mut low = heads
            .iter()
            .map(|&h| usize::from(h < wanted_head))
            .sum::<usize>();
        let mut high = low
            + heads[low..]
                .iter()
                .take_while(|&&h| h == wanted_head)
                .count();
        // Compare full keys among equal heads, even if there is only one, since heads are padded.
        while low < high {
            let middle = low + (high - low) / 2;
            match key(middle).cmp(wanted) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    fn refill<'a>(&mut self, key: impl Fn(usize) -> &'a [u8]) {
        if let Some(prefix) = self.prefix.get_mut(..self.shared) {
            prefix.copy_from_slice(&key(0)[..self.shared]);
        }
        for place in 0..self.len {
            self.heads[place] = head(key(place), self.shared);
        }
    }

    /// Checks the heads against the keys and returns the first inconsistency.
    pub fn check<'a>(&self, key: impl Fn(usize) -> &'a [u8]) -> Result<(), String> {
        for place in 0..self.len {
            if key(place).get(..self.shared) != key(0).get(..self.shared) {
                return Err(format!("key {place} does not share {} bytes", self.shared));
            }
            if self
                .prefix
                .get(..self.shared)
                .is_some_and(|it| !key(place).starts_with(it))
            {
                return Err(format!("key {place} lacks the stored prefix"));
            }
            if self.heads[place] != head(key(place), self.shared) {
                return Err(format!("head {place} is stale"));
            }
            if place > 0 && key(place - 1) >= key(place) {
                return Err(format!("key {place} is not above its neighbour"));
            }
        }
        Ok(())
    }
}

/// The eight bytes after the first `skip`, zero-padded. Unequal heads sort like their keys.
fn head(key: &[u8], skip: usize) -> u64 {
    let rest = key.get(skip..).unwrap_or(&[]);
    if let Some(full) = rest.first_chunk::<8>() {
        return u64::from_be_bytes(*full);
    }
    let mut bytes = [0; 8];
    bytes[..rest.len()].copy_from_slice(rest);
    u64::from_be_bytes(bytes)
}

fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(x, y)| x == y).count()
}
