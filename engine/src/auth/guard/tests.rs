//! Tests of permission checks and tokens across cores.

use super::*;
use crate::auth::{Change, LogIn, Permission, ROOT, User};

const TTL_NS: u64 = 300_000_000_000;

struct Node {
    accounts: Accounts,
    published: Arc<SharedAuth>,
}

impl Node {
    fn new() -> Self {
        let published = SharedAuth::default();
        published.set_ttl_ns(TTL_NS);
        Self {
            accounts: Accounts::default(),
            published: Arc::new(published),
        }
    }

    fn make(&mut self, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            self.accounts.apply(&change).expect("it can be made");
        }
        self.published.publish(Arc::new(self.accounts.clone()));
    }

    fn log_in(&self, user: &str, token: &str) {
        let login = LogIn {
            number: 1,
            revision: self.accounts.revision,
            user: user.into(),
            token: token.into(),
        };
        self.published.log_in(&login, 0);
    }
}

fn secured() -> Node {
    let mut node = Node::new();
    let permission = Permission {
        kind: 0,
        key: b"a".into(),
        range_end: b"c".into(),
    };
    node.make([
        Change::AddUser(ROOT.into(), User::default()),
        Change::GrantRole(ROOT.into(), ROOT.into()),
        Change::AddUser("u".into(), User::default()),
        Change::AddRole("r".into()),
        Change::GrantPermission("r".into(), permission),
        Change::GrantRole("u".into(), "r".into()),
        Change::Enable,
    ]);
    node
}

fn one(key: &'static str) -> KeyRange {
    KeyRange::One(key.into())
}

#[test]
fn disabled_auth_permits_everything() {
    let mut node = Node::new();
    let guard = Guard::new(node.published.clone());
    let permit = guard.permit_if_auth_disabled().expect("nobody is asked");
    assert_eq!(permit.check(PermissionKind::Write, &one("k")), Ok(()));
    assert_eq!(permit.check_admin(), Ok(()));
    node.make([Change::AddRole("r".into())]);
    assert_ne!(permit.stamp(), node.published.version());
}

#[test]
fn permissions_follow_user_roles() {
    let node = secured();
    node.log_in("u", "t");
    let guard = Guard::new(node.published.clone());
    assert!(guard.permit_if_auth_disabled().is_none());
    let nobody = guard.permit(None);
    let read = PermissionKind::Read;
    assert_eq!(nobody.check(read, &one("a")), Err(AuthError::UserEmpty));
    assert_eq!(nobody.check_admin(), Err(AuthError::UserEmpty));
    let user = guard.permit(guard.session("t", 1));
    assert_eq!(user.check(read, &one("b")), Ok(()));
    assert_eq!(user.check(read, &one("c")), Err(AuthError::Denied));
    let write = PermissionKind::Write;
    assert_eq!(user.check(write, &one("b")), Err(AuthError::Denied));
    assert_eq!(user.check_admin(), Err(AuthError::Denied));
    assert_eq!(user.check_authenticated(), Ok(()));
}

#[test]
fn token_with_old_auth_revision_is_stale() {
    let mut node = secured();
    let guard = Guard::new(node.published.clone());
    let caller = Caller {
        user: ROOT.into(),
        revision: Some(node.accounts.revision),
    };
    let read = PermissionKind::Read;
    let permit = guard.permit(Some(caller.clone()));
    assert_eq!(permit.check(read, &one("k")), Ok(()));
    node.make([Change::AddRole("s".into())]);
    let permit = guard.permit(Some(caller));
    assert_eq!(permit.check(read, &one("k")), Err(AuthError::OldRevision));
    assert_eq!(permit.check_admin(), Ok(()));
}

#[test]
fn token_use_renews_its_ttl() {
    let node = secured();
    node.log_in("u", "t");
    let guard = Guard::new(node.published.clone());
    let other = Guard::new(node.published.clone());
    assert!(guard.session("t", TTL_NS - 1).is_some());
    // Using the token on any core renews it.
    assert!(other.session("t", 2 * TTL_NS - 2).is_some());
    assert!(guard.session("t", 3 * TTL_NS - 3).is_some());
    assert!(guard.session("t", 4 * TTL_NS).is_none());
    assert!(other.session("t", 4 * TTL_NS).is_none());
    assert!(guard.session("other", 0).is_none());
}

#[test]
fn logout_invalidates_tokens_on_all_cores() {
    let node = secured();
    node.log_in("u", "t");
    node.log_in(ROOT, "s");
    let guard = Guard::new(node.published.clone());
    assert!(guard.session("t", 1).is_some() && guard.session("s", 1).is_some());
    node.published.log_out("u");
    assert!(guard.session("t", 1).is_none() && guard.session("s", 1).is_some());
    node.published.log_out("");
    assert!(guard.session("s", 1).is_none());
}
