//! Tests of the hub's client-visible behavior. The randomized test is in `tests/model.rs`.
#![allow(clippy::unwrap_used)]

mod create;
mod events;
mod history;
mod issues;
mod model;
mod progress;
mod ranges;
mod slow;
mod withdraw;
mod world;

use bytes::Bytes;

use super::*;
use crate::keys::KeyRange;
use world::{World, all, one, span};

fn world() -> World {
    World::new(Settings::default())
}

fn from(range: KeyRange, start_revision: i64) -> CreateRequest {
    CreateRequest::new(range, start_revision)
}
