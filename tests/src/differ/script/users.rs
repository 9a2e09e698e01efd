//! Auth steps: users with different roles send the usual requests while their roles change.

use bytes::Bytes;
use proto::authpb;
use testkit::client::pb;

use super::Script;
use crate::differ::session::ROOT;
use crate::differ::step::{Call, Step};

const USERS: [&str; 5] = ["ann", "ben", "cleo", "dan", "eve"];

const ROLES: [&str; 5] = ["all", "few", "one", "see", "set"];

/// Average steps between auth steps.
const USERS_EVERY: u64 = 12;

/// A user's password. It never changes, so every user can log in again.
pub fn password(user: &str) -> String {
    format!("of {user}")
}

fn add(name: &str) -> Call {
    Call::UserAdd(pb::AuthUserAddRequest {
        name: name.into(),
        password: password(name),
        ..Default::default()
    })
}

fn grant(user: &str, role: &str) -> Call {
    Call::UserGrantRole(pb::AuthUserGrantRoleRequest {
        user: user.into(),
        role: role.into(),
    })
}

fn permit(role: &str, perm_type: i32, key: Bytes, range_end: Bytes) -> Call {
    Call::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
        name: role.into(),
        perm: Some(authpb::Permission {
            perm_type,
            key,
            range_end,
        }),
    })
}

impl Script {
    /// Creates the users, with one role each, and enables auth.
    pub fn first_steps(&self) -> Vec<Step> {
        if !self.has_users {
            return Vec::new();
        }
        let mut calls = vec![add(ROOT), grant(ROOT, ROOT)];
        for role in ROLES {
            calls.push(Call::RoleAdd(pb::AuthRoleAddRequest { name: role.into() }));
        }
        for (role, kind, key, end) in [
            ("all", 2, "\0", "\0"),
            ("few", 2, "a", "d"),
            ("one", 2, "a", ""),
            ("one", 2, "b/1", ""),
            ("see", 0, "a", "\0"),
            ("set", 1, "c", "g"),
        ] {
            calls.push(permit(role, kind, key.into(), end.into()));
        }
        for (user, role) in USERS.into_iter().zip(ROLES) {
            calls.extend([add(user), grant(user, role)]);
        }
        calls.push(Call::AuthEnable(pb::AuthEnableRequest {}));
        let calls = calls.into_iter().map(Step::Call);
        // The restart reconnects every session as root.
        let begun = [Step::Restart { kill: false }, Step::As(ROOT.into())];
        calls.chain(begun).collect()
    }

    /// Occasionally returns a user switch or a change to users and roles.
    pub(super) fn user_step(&mut self) -> Option<Step> {
        if let Some(step) = self.then.pop() {
            return Some(step);
        }
        if !self.has_users || !self.random.one_in(USERS_EVERY) {
            return None;
        }
        if self.random.one_in(2) {
            return Some(self.speaker());
        }
        let change = Step::Call(self.account_call());
        if self.random.one_in(4) {
            // Sent as the current user, who is usually denied.
            return Some(change);
        }
        let next = self.speaker();
        self.then = vec![next, change];
        Some(Step::As(ROOT.into()))
    }

    fn speaker(&mut self) -> Step {
        let user = match self.random.below(12) {
            0 => "",
            1 => "nobody",
            2..=5 => ROOT,
            _ => self.random.pick(&USERS),
        };
        Step::As(user.into())
    }

    fn user(&mut self) -> String {
        match self.random.below(12) {
            0 => String::new(),
            1 => "nobody".into(),
            2..=4 => "fay".into(),
            _ => self.random.pick(&USERS).into(),
        }
    }

    fn role(&mut self) -> String {
        match self.random.below(12) {
            0 => String::new(),
            1 => "none".into(),
            2..=3 => "new".into(),
            4 => ROOT.into(),
            _ => self.random.pick(&ROLES).into(),
        }
    }

    fn account_call(&mut self) -> Call {
        let (user, role) = (self.user(), self.role());
        match self.random.below(26) {
            0..=1 => add(&user),
            2 => Call::UserAdd(pb::AuthUserAddRequest {
                name: user,
                options: Some(authpb::UserAddOptions { no_password: true }),
                ..Default::default()
            }),
            3 => Call::UserDelete(pb::AuthUserDeleteRequest { name: user }),
            4 => Call::UserChangePassword(pb::AuthUserChangePasswordRequest {
                password: password(&user),
                name: user,
                ..Default::default()
            }),
            5..=8 => grant(&user, &role),
            9..=10 => Call::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name: user, role }),
            11..=12 => Call::RoleAdd(pb::AuthRoleAddRequest { name: role }),
            13 => Call::RoleDelete(pb::AuthRoleDeleteRequest { role }),
            14..=17 => {
                let kind = self.random.below(4) as i32;
                let key = self.key();
                let end = self.end(&key);
                permit(&role, kind, key, end)
            }
            18..=19 => {
                let key = self.key();
                let range_end = self.end(&key);
                Call::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                })
            }
            20 => Call::UserGet(pb::AuthUserGetRequest { name: user }),
            21 => Call::UserList(pb::AuthUserListRequest {}),
            22 => Call::RoleGet(pb::AuthRoleGetRequest { role }),
            23 => Call::RoleList(pb::AuthRoleListRequest {}),
            24 => Call::AuthEnable(pb::AuthEnableRequest {}),
            _ => Call::AuthStatus(pb::AuthStatusRequest {}),
        }
    }
}
