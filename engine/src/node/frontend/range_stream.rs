//! A list that is read in parts, all at one revision. It needs no permit, since its parts are
//! small, and its caller has room for each.

use std::rc::Rc;

use crate::error::Error;
use crate::node::execution::read::cursor::{Cursor, WINDOW_PAIRS};
use crate::node::execution::read::{Pairs, RangeRead};
use crate::node::execution::shards::Shards;
use crate::request::{RangeReply, RangeRequest, ReadStrategy};

/// One search finds the keys of up to so many parts.
const PARTS_AHEAD: usize = 8;

pub struct RangeStream {
    source: Source,
    cursor: Cursor,
    /// The store's revision when it began.
    current: i64,
    /// The pairs that the limit still allows.
    left: usize,
}

struct Source {
    shards: Rc<Shards>,
    request: RangeRequest,
    at: i64,
}

impl Source {
    fn read(&self) -> RangeRead<'_> {
        RangeRead {
            shards: &self.shards,
            request: &self.request,
            at: self.at,
            is_heavy: true,
            grant: None,
            held: None,
            shares: true,
        }
    }
}

impl RangeStream {
    pub(super) fn new(shards: &Rc<Shards>, request: &RangeRequest, at: i64, current: i64) -> Self {
        Self {
            source: Source {
                shards: shards.clone(),
                request: request.clone(),
                at,
            },
            cursor: Cursor::new(request.range.clone()),
            current,
            left: if request.count_only {
                0
            } else {
                request.pairs_max()
            },
        }
    }

    /// How many of the next `pairs` make a part of at most `bytes_max`, and at most what size that
    /// has, from the indexes alone. A part has one pair of any size, unless none is left.
    ///
    /// # Errors
    /// The revision has been compacted, or memory is short.
    pub async fn measure(
        &mut self,
        pairs: usize,
        bytes_max: usize,
    ) -> Result<(usize, usize), Error> {
        self.find(pairs).await?;
        Ok(self.cursor.fitting(pairs.min(self.left), bytes_max))
    }

    async fn find(&mut self, pairs: usize) -> Result<(), Error> {
        let pairs = pairs.min(self.left);
        // One more tells whether the part is the last.
        if self.cursor.known() <= pairs {
            let ahead = (PARTS_AHEAD * pairs)
                .min(WINDOW_PAIRS - 1)
                .clamp(pairs, self.left);
            self.cursor
                .look_ahead(&self.source.read(), ahead + usize::from(pairs > 0))
                .await?;
        }
        Ok(())
    }

    /// Reads the next `pairs`, and returns them with whether they are the last. As in etcd, a sort
    /// target applies to each part by itself.
    ///
    /// # Errors
    /// The same, or a page is damaged.
    pub async fn next(&mut self, pairs: usize) -> Result<(RangeReply, bool), Error> {
        self.find(pairs).await?;
        let sort = match self.source.request.way() {
            ReadStrategy::ByKey => None,
            ReadStrategy::Cut(sort) | ReadStrategy::Sorted(sort) => Some(sort),
        };
        let runs = self
            .source
            .read()
            .next(&mut self.cursor, pairs.min(self.left), sort)
            .await?;
        let (more, count) = (self.cursor.known() > 0, self.cursor.count());
        let part = Pairs { runs, more, count }.into_reply(self.current).await;
        self.left -= part.len;
        Ok((part, !more || self.left == 0))
    }
}
