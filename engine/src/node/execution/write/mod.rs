//! Runs transactions, deletes and revokes from any core (protocol.md, rule 3). One whose shards are
//! all on one core is evaluated and staged there in one turn (`here`). Any other is run by the core
//! that has it (`across`), with a `participant` on each of the others. Both take the same `steps`,
//! which each core `evaluate`s on its own shards, and end in the same `commit`. Only a swap that
//! succeeds at once is run as a put instead. A `large_delete` always goes `across`, since it
//! needs claims while it yields. A `replay` takes the steps again, for the response alone.

pub(crate) mod across;
pub(crate) mod commit;
mod evaluate;
pub(crate) mod here;
pub(crate) mod large_delete;
pub(crate) mod participant;
pub(crate) mod replay;
pub(crate) mod steps;
