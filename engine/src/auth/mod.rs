//! Users, roles and permissions, following etcd's rules (`auth/store.go`). The accounts are
//! replicated: every node applies the same changes in the same order ([`Accounts`]). A node
//! publishes each new state to all its cores atomically ([`SharedAuth`]), and each core checks
//! requests against its own cache ([`Guard`]).

mod accounts;
mod guard;
mod published;
mod ranges;
mod record;
mod sessions;

pub use accounts::{
    Accounts, Change, NAME_BYTES_MAX, Permission, PermissionKind, ROOT, Role, User,
};
pub use guard::{Caller, Guard, Permit};
pub use published::SharedAuth;
pub use ranges::Ranges;
pub use record::{LogIn, Record};
