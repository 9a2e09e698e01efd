//! Verifies at the end of a run that each watch cache matches a fresh list.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::cache::{self, Cache, Objects};
use super::cluster::Cluster;
use super::model::Resource;
use crate::client::Status;

/// How long a cache may take to catch up after writes have stopped.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, serde::Serialize)]
pub struct Checked {
    pub apiserver: usize,
    pub resource: &'static str,
    pub objects: usize,
    pub equal: bool,
    pub difference: String,
}

pub async fn check(cluster: &Cluster) -> Result<Vec<Checked>, Status> {
    let mut found = Vec::new();
    for resource in Resource::ALL {
        let line = cluster.front(0).line(resource).clone();
        let list = async || cache::list(&line, resource, &Cell::new(false)).await;
        let mut listed = list().await?;
        for (number, apiserver) in cluster.apiservers.iter().enumerate() {
            let Some(cache) = apiserver.cache(resource) else {
                continue;
            };
            let difference = settle(&cache, &mut listed, &list).await?;
            found.push(Checked {
                apiserver: number,
                resource: resource.name(),
                objects: cache.objects.borrow().len(),
                equal: difference.is_none(),
                difference: difference.unwrap_or_default(),
            });
        }
    }
    Ok(found)
}

/// Waits until the cache matches a list. Returns the difference on timeout.
///
/// Writes may still arrive, after Ctrl-C or a timeout. If they carry the cache past `listed`, that
/// is replaced by a new `list`.
async fn settle(
    cache: &Cache,
    listed: &mut (Objects, i64),
    list: &impl AsyncFn() -> Result<(Objects, i64), Status>,
) -> Result<Option<String>, Status> {
    let began = Instant::now();
    loop {
        let is_listed = cache.is_listed();
        let difference = difference(&cache.objects.borrow(), &listed.0);
        if difference.is_none() && is_listed {
            return Ok(None);
        }
        if began.elapsed() > TIMEOUT {
            return Ok(difference.or_else(|| Some("the cache was never filled".to_owned())));
        }
        if cache.revision.get() > listed.1 {
            *listed = list().await?;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// How a cache differs from a list, if it does.
fn difference(cached: &Objects, listed: &Objects) -> Option<String> {
    let missing = listed.iter().filter(|(key, _)| !cached.contains_key(*key));
    let extra = cached.iter().filter(|(key, _)| !listed.contains_key(*key));
    let other = cached.iter().filter(|(key, seen)| {
        let in_list = listed.get(*key);
        in_list.is_some_and(|in_list| in_list != *seen)
    });
    let first = missing
        .clone()
        .chain(extra.clone())
        .chain(other.clone())
        .next()?;
    let (missing, extra, other) = (missing.count(), extra.count(), other.count());
    let (_, (revision, _)) = first;
    Some(format!(
        "{missing} objects are missing, {extra} are unexpected, {other} differ from the list, \
         such as the one at revision {revision}"
    ))
}

#[cfg(test)]
mod tests {
    use super::cache::{Seen, hash};
    use super::*;

    fn map(pairs: &[(&str, Seen)]) -> Objects {
        let hashed = |(key, seen): &(&str, Seen)| (hash(key.as_bytes()), *seen);
        pairs.iter().map(hashed).collect()
    }

    #[tokio::test]
    async fn write_after_list_is_not_a_mismatch() {
        let newer = || map(&[("a", (3, 8))]);
        let cache = Cache::new(Resource::Pods, false, &Default::default());
        cache.fill(newer(), 3);
        let mut listed = (map(&[("a", (2, 7))]), 2);
        let list = async || Ok((newer(), 3));
        assert_eq!(settle(&cache, &mut listed, &list).await.ok(), Some(None));
    }

    #[test]
    fn cache_and_list_differences_are_described() {
        let listed = map(&[("a", (2, 7)), ("b", (3, 8))]);
        assert_eq!(difference(&listed, &listed), None);
        let cached = map(&[("a", (1, 7)), ("c", (3, 8))]);
        let said = difference(&cached, &listed).expect("they differ");
        assert!(said.starts_with("1 objects are missing, 1 are unexpected, 1 differ"));
        assert!(said.ends_with("such as the one at revision 3"), "{said}");
        let same_revision = map(&[("a", (2, 7)), ("b", (3, 9))]);
        assert!(difference(&same_revision, &listed).is_some());
    }
}
