//! Key naming and key selection.

use bytes::Bytes;
use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};

use crate::client::calls::prefix_end;

/// Key distribution and naming scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Space {
    /// All keys are equally likely.
    Uniform,
    /// A few hot keys and a long tail (Zipf's law with exponent 0.99).
    Zipfian,
    /// Keys in ascending order.
    Sequential,
    /// Uniform, with kube-apiserver's key names.
    Kubernetes,
}

pub const PREFIX: &str = "stoa-loadgen/";
pub const KUBERNETES_PREFIX: &str = "/registry/pods/stoa-loadgen-";
/// Names of the lock and the election that all clients compete for.
pub const LOCK: &str = "stoa-loadgen-lock";
pub const ELECTION: &str = "stoa-loadgen-election";
const NAMESPACES: u64 = 100;

/// Zipfian exponent, as in YCSB.
const THETA: f64 = 0.99;

#[derive(Clone, Debug)]
pub struct Keys {
    space: Space,
    count: u64,
    key_size: usize,
    next: u64,
    zipf: Option<Zipf>,
}

/// Gray's method to draw from a Zipfian distribution in constant time ("Quickly Generating
/// Billion-Record Synthetic Databases", 1994).
#[derive(Clone, Copy, Debug)]
struct Zipf {
    alpha: f64,
    zeta: f64,
    eta: f64,
}

/// The sum of `i^-THETA` for `i` in `1..=n`. An open loop creates clients while it measures, so
/// this must be quick: all but the first terms are approximated by their integral.
fn zeta(n: u64) -> f64 {
    let exact = n.min(100);
    let integral = |to: u64| (to as f64 + 0.5).powf(1.0 - THETA) / (1.0 - THETA);
    (1..=exact).map(|i| (i as f64).powf(-THETA)).sum::<f64>() + (integral(n) - integral(exact))
}

impl Zipf {
    fn new(count: u64) -> Zipf {
        let all = zeta(count);
        let eta = (1.0 - (2.0 / count as f64).powf(1.0 - THETA)) / (1.0 - zeta(2) / all);
        Zipf {
            alpha: 1.0 / (1.0 - THETA),
            zeta: all,
            eta,
        }
    }

    fn draw(&self, random: &mut SmallRng, count: u64) -> u64 {
        let u: f64 = random.random();
        let uz = u * self.zeta;
        if uz < 1.0 {
            return 0;
        }
        if uz < 1.0 + 0.5_f64.powf(THETA) {
            return 1.min(count - 1);
        }
        let rank = (count as f64 * (self.eta * u - self.eta + 1.0).powf(self.alpha)) as u64;
        rank.min(count - 1)
    }
}

impl Keys {
    /// Creates a space of `count` keys (at least one), padded to `key_size` bytes if the naming
    /// scheme allows. A sequential space starts at index `first`.
    pub fn new(space: Space, count: u64, key_size: usize, first: u64) -> Keys {
        let count = count.max(1);
        Keys {
            space,
            count,
            key_size,
            next: first % count,
            zipf: (space == Space::Zipfian).then(|| Zipf::new(count)),
        }
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn draw(&mut self, random: &mut SmallRng) -> u64 {
        match (&self.zipf, self.space) {
            // Spread the hot keys over the key space.
            (Some(zipf), _) => scatter(zipf.draw(random, self.count), self.count),
            (None, Space::Sequential) => {
                let number = self.next;
                self.next = (self.next + 1) % self.count;
                number
            }
            _ => random.next_u64() % self.count,
        }
    }

    pub fn key(&self, number: u64) -> Bytes {
        if self.space == Space::Kubernetes {
            let namespace = number % NAMESPACES;
            return format!("{KUBERNETES_PREFIX}{namespace:02}/pod-{number:08}").into();
        }
        let digits = self.key_size.saturating_sub(PREFIX.len()).max(8);
        format!("{PREFIX}{number:0digits$}").into()
    }

    pub fn whole(&self) -> (Bytes, Bytes) {
        let prefix = match self.space {
            Space::Kubernetes => KUBERNETES_PREFIX,
            _ => PREFIX,
        };
        (Bytes::from_static(prefix.as_bytes()), prefix_end(prefix))
    }
}

fn scatter(rank: u64, count: u64) -> u64 {
    // A step coprime with `count` makes this a permutation.
    let mut step = (count as f64 * 0.618) as u64 | 1;
    while gcd(step, count) != 1 {
        step += 2;
    }
    (u128::from(rank) * u128::from(step) % u128::from(count)) as u64
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests;
