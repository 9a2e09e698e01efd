//! Renewals on other cores, as the table sees them.

use std::sync::Arc;

use crate::ids::LeaseId;
use crate::lease::deadlines::SECOND_NS;
use crate::lease::{Deadlines, Renewal, Table};

const ID: LeaseId = LeaseId(7);

/// A leader that granted a lease of ten seconds at time 0.
fn granted() -> (Table, Arc<Deadlines>) {
    let (mut table, lent) = (Table::new(2), Arc::<Deadlines>::default());
    table.lend_to(lent.clone());
    table.promote(0, 0);
    assert_eq!(table.grant(ID, 10, 0), Ok(()));
    (table, lent)
}

#[test]
fn renewal_on_another_core_delays_the_expiry() {
    let (mut table, lent) = granted();
    assert_eq!(lent.renew(ID, 8 * SECOND_NS), Some(10));
    assert_eq!(table.expired(11 * SECOND_NS, 9), []);
    assert_eq!(lent.renew(ID, 12 * SECOND_NS), Some(10));
    let left = table.remaining(ID, 13 * SECOND_NS);
    assert_eq!(left.and_then(|left| left.left_s), Some(9));
    assert_eq!(table.expired(22 * SECOND_NS, 9), [ID]);
}

#[test]
fn slow_renewal_cannot_revive_a_lease_found_expired() {
    let (mut table, lent) = granted();
    assert_eq!(table.expired(10 * SECOND_NS, 9), [ID]);
    assert_eq!(lent.renew(ID, 9 * SECOND_NS), None);
}

#[test]
fn lease_being_revoked_is_renewed_only_by_the_table() {
    let (mut table, lent) = granted();
    assert_eq!(lent.renew(ID, 8 * SECOND_NS), Some(10));
    table.recall(ID);
    assert_eq!(table.expired(11 * SECOND_NS, 9), []);
    table.extend_deadlines(0, 1);
    assert_eq!(lent.renew(ID, 12 * SECOND_NS), None);
    assert_eq!(table.renew(ID, 12 * SECOND_NS), Renewal::Renewed(10));
    assert_eq!(lent.renew(ID, 13 * SECOND_NS), Some(10));
}

#[test]
fn former_leader_renews_nothing() {
    let (mut table, lent) = granted();
    table.demote();
    assert_eq!(lent.renew(ID, SECOND_NS), None);
}
