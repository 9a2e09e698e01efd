//! Maps keys to shards. The hash and its name are part of the on-disk format and must never change
//! for an existing cluster.

use smallvec::SmallVec;

use crate::ids::ShardId;

/// Different shards, ascending.
pub type ShardList = SmallVec<ShardId, 8>;

/// Name of the hash, stored in the superblock.
pub const HASH_NAME: &str = "fnv1a-64";

/// The shard of `key` among `shards`.
pub fn shard_of(key: &[u8], shards: u16) -> ShardId {
    assert!(shards > 0, "a cluster has at least one shard");
    if shards == 1 {
        return ShardId(0);
    }
    ShardId((fold(fnv1a(key)) % u64::from(shards)) as u16)
}

fn fnv1a(key: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    key.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// FNV mixes the high bits of the last bytes poorly into its low bits, so fold in the upper half.
fn fold(hash: u64) -> u64 {
    hash ^ (hash >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_hash_is_stable() {
        let shards: Vec<u16> = [&b"a"[..], b"b", b"/registry/pods/default/x", b"", b"\0"]
            .iter()
            .map(|key| shard_of(key, 5).0)
            .collect();
        assert_eq!(shards, [4, 1, 3, 0, 0]);
    }

    #[test]
    fn sequential_keys_spread_across_shards() {
        let mut counts = [0; 4];
        for n in 0..4000 {
            counts[shard_of(format!("key-{n:08}").as_bytes(), 4).0 as usize] += 1;
        }
        assert!(counts.iter().all(|c| (800..1200).contains(c)), "{counts:?}");
    }
}
