//! A core's part of a batch of reads (`batch`).

use super::GET_PAIRS_MAX;
use super::own::{self, SHARD_KEYS};
use crate::env::turn::pace;
use crate::error::Error;
use crate::limits::{READ_TURN_KEYS, STEP_KEYS};
use crate::mvcc::pages::{Access, HeldPages};
use crate::mvcc::read::{Picker, Picks, Place, Search};
use crate::node::cores::message::{BatchedRead, EncodePairs, ReadBatch, Share, Shares, Turn};
use crate::node::execution::shards::Shards;
use crate::request::cost::ReadCost;
use crate::request::presence::Asker;

/// See [`ReadBatch`].
pub(crate) async fn read(shards: &Shards, ask: &ReadBatch) -> Result<Shares, Error> {
    let mut finder = Finder {
        shards,
        ask,
        places: Vec::new(),
        keys: 0,
        bytes: 0,
    };
    let (mut shares, mut turns) = (Vec::with_capacity(ask.reads.len()), Turns::default());

    for read in ask.reads.iter() {
        pace().await;
        shares.push(finder.find(read)?);
        turns.add(&read.search, &finder.places);
        if ReadCost::of_pairs(finder.keys, finder.bytes) > ask.allowance {
            break;
        }
    }
    let runs = own::encode(
        shards,
        &turns.request(shares.len(), ask.is_heavy, &ask.held),
    )
    .await?;
    Ok(Shares { shares, runs })
}

struct Finder<'a> {
    shards: &'a Shards,
    ask: &'a ReadBatch,
    /// The pairs of the last read that are to be encoded.
    places: Vec<Place>,
    /// The keys examined so far. Each search of a shard counts as one.
    keys: usize,
    /// The size of the pairs and candidates so far.
    bytes: u64,
}

impl Finder<'_> {
    fn find(&mut self, BatchedRead { search, holders }: &BatchedRead) -> Result<Share, Error> {
        let turn = READ_TURN_KEYS + SHARD_KEYS * self.ask.shards.len();
        let (mut budget, mut picks, mut is_whole) = (turn, Picks::default(), true);
        self.places.clear();
        for id in self.ask.shards.iter().filter(|it| holders.has(**it)) {
            let index = &self.shards.own(*id).store.borrow().index;
            self.keys += 1;
            is_whole = if search.takes_all() {
                let count = search.take_all((*id, index), &mut budget, &mut self.places)?;
                count.inspect(|count| picks.count += count).is_some()
            } else {
                if index.newest_change().main > search.rev {
                    let counted = index.count_cost(&search.range, search.rev);
                    self.keys += READ_TURN_KEYS.min(counted as usize);
                }
                Picker::new(search, *id).step(index, &mut budget, &mut picks)?
            };
            if !is_whole {
                break;
            }
        }
        self.keys += turn - budget;
        let bytes = picks.bytes
            + self
                .places
                .iter()
                .map(|it| u64::from(it.bytes))
                .sum::<u64>();
        let fits = self.shards.context.memory.fits(2 * (self.bytes + bytes));
        if !is_whole || bytes > self.ask.allowance.bytes() || !fits {
            self.places.clear();
            return Ok(Share::Large);
        }
        self.bytes += bytes;
        Ok(match picks.candidates() {
            0 => Share::Encoded {
                pairs: self.places.len(),
                count: picks.count,
            },
            _ => Share::Picked(Box::new(picks)),
        })
    }
}

/// The pairs of several reads that one core is to encode.
#[derive(Clone, Default)]
pub(super) struct Turns(Vec<Turn>);

impl Turns {
    pub fn add(&mut self, &Search { rev, keys_only, .. }: &Search, places: &[Place]) {
        let has_room = |turn: &Turn| turn.places.len() + places.len() <= STEP_KEYS;
        match self.0.last_mut() {
            _ if places.is_empty() => {}
            Some(last) if (last.rev, last.keys_only) == (rev, keys_only) && has_room(last) => {
                last.places.extend_from_slice(places);
            }
            _ => self.0.push(Turn {
                places: places.to_vec(),
                rev,
                keys_only,
            }),
        }
    }

    pub fn request(self, reads: usize, is_heavy: bool, held: &HeldPages) -> EncodePairs {
        let pairs: usize = self.0.iter().map(|it| it.places.len()).sum();
        let is_get = !is_heavy && pairs <= GET_PAIRS_MAX * reads;
        EncodePairs {
            turns: self.0,
            access: if is_get { Access::Get } else { Access::List },
            is_heavy,
            reader: None,
            held: Some(held.clone()),
            reserved: None,
            shares: false,
            list: None,
            asker: Asker::default(),
        }
    }
}
