//! Tests that changes to users and roles are applied or rejected as in etcd.

use super::*;

fn text(text: &str) -> String {
    text.to_owned()
}

fn permission(kind: i32, key: &str, range_end: &str) -> Permission {
    Permission {
        kind,
        key: key.into(),
        range_end: range_end.into(),
    }
}

fn made(changes: impl IntoIterator<Item = Change>) -> Accounts {
    let mut accounts = Accounts::default();
    for change in changes {
        accounts.apply(&change).expect("it can be made");
    }
    accounts
}

fn with_root() -> Accounts {
    made([
        Change::AddUser(text(ROOT), User::default()),
        Change::AddRole(text(ROOT)),
        Change::GrantRole(text(ROOT), text(ROOT)),
    ])
}

#[test]
fn enabling_auth_requires_root_user_and_role() {
    let mut accounts = Accounts::default();
    assert_eq!(accounts.apply(&Change::Enable), Err(AuthError::NoRootUser));
    accounts = made([Change::AddUser(text(ROOT), User::default())]);
    assert_eq!(accounts.apply(&Change::Enable), Err(AuthError::NoRootRole));
    accounts = with_root();
    let before = accounts.revision;
    assert_eq!(accounts.apply(&Change::Enable), Ok(true));
    assert_eq!(accounts.apply(&Change::Enable), Ok(false));
    assert_eq!(accounts.revision, before);
    for taken in [
        Change::DeleteUser(text(ROOT)),
        Change::DeleteRole(text(ROOT)),
        Change::RevokeRole(text(ROOT), text(ROOT)),
    ] {
        assert_eq!(accounts.apply(&taken), Err(AuthError::InvalidChange));
    }
    assert_eq!(accounts.apply(&Change::Disable), Ok(true));
    assert_eq!(accounts.apply(&Change::Disable), Ok(false));
    assert_eq!(accounts.revision, before + 1);
    assert_eq!(accounts.apply(&Change::DeleteRole(text(ROOT))), Ok(true));
    assert!(accounts.users[ROOT].roles.is_empty());
}

#[test]
fn deleting_role_revokes_it_from_users() {
    let mut accounts = made([
        Change::AddUser(text("a"), User::default()),
        Change::AddUser(text("b"), User::default()),
        Change::AddRole(text("r")),
        Change::GrantRole(text("a"), text("r")),
        Change::GrantPermission(text("r"), permission(0, "k", "")),
    ]);
    let user = accounts.users["a"].clone();
    let key = KeyRange::One("k".into());
    assert!(accounts.ranges(&user, PermissionKind::Read).covers(&key));
    assert!(!accounts.ranges(&user, PermissionKind::Write).covers(&key));
    assert_eq!(accounts.apply(&Change::DeleteRole(text("r"))), Ok(true));
    assert!(accounts.users["a"].roles.is_empty());
    let again = Change::RevokeRole(text("a"), text("r"));
    assert_eq!(accounts.apply(&again), Err(AuthError::RoleNotGranted));
}

#[test]
fn regranting_range_replaces_permission() {
    let mut accounts = made([
        Change::AddRole(text("r")),
        Change::GrantPermission(text("r"), permission(0, "k", "l")),
        Change::GrantPermission(text("r"), permission(1, "a", "")),
        Change::GrantPermission(text("r"), permission(2, "k", "l")),
    ]);
    let all = [permission(1, "a", ""), permission(2, "k", "l")];
    assert_eq!(accounts.roles["r"].permissions, all);
    for bad in [("", ""), ("b", "a"), ("b", "b")] {
        let change = Change::GrantPermission(text("r"), permission(0, bad.0, bad.1));
        assert_eq!(accounts.apply(&change), Err(AuthError::InvalidChange));
    }
    let open = Change::GrantPermission(text("r"), permission(0, "b", "\0"));
    assert_eq!(accounts.apply(&open), Ok(true));
    let gone = Change::RevokePermission(text("r"), b"k".into(), b"l".into());
    assert_eq!(accounts.apply(&gone), Ok(true));
    assert_eq!(accounts.apply(&gone), Err(AuthError::PermissionNotGranted));
}
