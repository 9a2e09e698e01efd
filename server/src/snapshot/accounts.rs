//! Converts users and roles to and from etcd's database format.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::auth::permission;
use engine::auth::{Accounts, NAME_BYTES_MAX, Role, User};
use prost::Message;
use proto::authpb;

/// A key and its value.
type Pair = (Vec<u8>, Vec<u8>);

/// Encodes the `authUsers` bucket.
pub fn users(accounts: &Accounts) -> Vec<Pair> {
    let pair = |(name, user): (&String, &Arc<User>)| {
        let value = authpb::User {
            name: name.clone().into(),
            password: user.password.clone().into(),
            roles: user.roles.clone(),
            options: Some(authpb::UserAddOptions {
                no_password: user.has_no_password,
            }),
        };
        (name.clone().into_bytes(), value.encode_to_vec())
    };
    accounts.users.iter().map(pair).collect()
}

/// Encodes the `authRoles` bucket.
pub fn roles(accounts: &Accounts) -> Vec<Pair> {
    let pair = |(name, role): (&String, &Arc<Role>)| {
        let permissions = role.permissions.iter();
        let value = authpb::Role {
            name: name.clone().into(),
            key_permission: permissions.map(permission::to_message).collect(),
        };
        (name.clone().into_bytes(), value.encode_to_vec())
    };
    accounts.roles.iter().map(pair).collect()
}

/// Accepts only names that can be exported again: UTF-8 and within the length limit.
fn name(bytes: &[u8]) -> Option<String> {
    let is_short = bytes.len() <= NAME_BYTES_MAX;
    String::from_utf8(bytes.to_vec()).ok().filter(|_| is_short)
}

/// The reason and the remedy for a user or role that cannot be added.
pub fn unreadable(kind: &str, name: &[u8]) -> String {
    format!(
        "the {kind} \"{}\" is damaged, or has a name that is not UTF-8 or is longer than \
         {NAME_BYTES_MAX} bytes; delete it in etcd first",
        name[..name.len().min(100)].escape_ascii()
    )
}

/// Adds an entry of `authUsers`. `None` if it is malformed.
pub fn add_user(
    users: &mut BTreeMap<String, Arc<User>>,
    (key, value): (&[u8], &[u8]),
) -> Option<()> {
    let found = authpb::User::decode(value).ok()?;
    let mut roles = found.roles;
    roles.sort_unstable();
    let user = User {
        password: found.password.into(),
        has_no_password: found.options.is_some_and(|options| options.no_password),
        roles,
    };
    users.insert(name(key)?, Arc::new(user));
    Some(())
}

/// Adds an entry of `authRoles`. `None` if it is malformed.
pub fn add_role(
    roles: &mut BTreeMap<String, Arc<Role>>,
    (key, value): (&[u8], &[u8]),
) -> Option<()> {
    let found = authpb::Role::decode(value).ok()?;
    let permissions = found.key_permission.into_iter();
    let role = Role {
        permissions: permissions.map(permission::from_message).collect(),
    };
    roles.insert(name(key)?, Arc::new(role));
    Some(())
}
