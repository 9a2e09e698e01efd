//! Key naming and key selection.

use bytes::Bytes;
use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand_distr::Zipf;

use crate::client::calls::prefix_end;
use crate::threads::Share;

/// Key distribution and naming scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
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

impl Space {
    /// Covers the keys of all generators.
    pub fn prefix(self) -> &'static str {
        match self {
            Space::Kubernetes => "/registry/pods/stoa-loadgen-",
            _ => "stoa-loadgen/",
        }
    }
}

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
    prefix: String,
    /// The least width of a key's number.
    digits: usize,
    zipf: Zipf<f64>,
    /// Spreads the hot keys over the key space.
    stride: u64,
}

impl Keys {
    /// A generator's `share` of `count` keys, padded to `key_size` bytes if the naming scheme
    /// allows.
    pub fn new(space: Space, count: u64, key_size: usize, share: Share) -> Keys {
        let count = share.of(count as usize).len() as u64;
        assert!(count > 0, "every generator has a key");
        let mut prefix = space.prefix().to_owned();
        if share != Share::WHOLE {
            // The guard expects hexadecimal digits, and no key's number begins with this one.
            prefix += &format!("f{:04}", share.index() + 1);
        }
        Keys {
            space,
            count,
            digits: key_size.saturating_sub(prefix.len()).max(8),
            prefix,
            zipf: Zipf::new(count as f64, THETA).expect("there is a key"),
            stride: coprime(count),
        }
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Picks a key's number. A sequential space goes on at `next`.
    pub fn draw(&self, random: &mut SmallRng, next: &mut u64) -> u64 {
        let number = match self.space {
            Space::Zipfian => (random.sample(self.zipf) as u64 - 1) * self.stride,
            Space::Sequential => std::mem::replace(next, *next + 1),
            _ => return random.random_range(0..self.count),
        };
        number % self.count
    }

    pub fn key(&self, number: u64) -> Bytes {
        let mut key = Vec::with_capacity(self.prefix.len() + self.digits);
        self.write(number, &mut key);
        key.into()
    }

    pub fn write(&self, number: u64, key: &mut Vec<u8>) {
        key.extend_from_slice(self.prefix.as_bytes());
        if self.space == Space::Kubernetes {
            push_number(key, number % NAMESPACES, 2);
            key.extend_from_slice(b"/pod-");
            push_number(key, number, 8);
        } else {
            push_number(key, number, self.digits);
        }
    }

    pub fn whole(&self) -> (Bytes, Bytes) {
        (self.prefix.clone().into(), prefix_end(&self.prefix))
    }
}

/// Appends `number`, padded with zeros to `width`. `format!` would pad byte by byte.
fn push_number(key: &mut Vec<u8>, mut number: u64, width: usize) {
    let (mut digits, mut first) = ([b'0'; 20], 20);
    while number > 0 {
        first -= 1;
        digits[first] += (number % 10) as u8;
        number /= 10;
    }
    key.resize(key.len() + width.saturating_sub(digits.len()), b'0');
    key.extend_from_slice(&digits[first.min(digits.len().saturating_sub(width))..]);
}

/// A large stride whose multiples reach every number below `count`.
fn coprime(count: u64) -> u64 {
    let mut stride = (count as f64 * 0.618) as u64 | 1;
    while gcd(stride, count) != 1 {
        stride += 2;
    }
    stride
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests;
