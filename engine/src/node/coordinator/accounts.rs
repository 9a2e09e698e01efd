//! User changes, role changes and logins, handled by the leader's core 0. They are replicated
//! through group 0's log and take effect on every node once committed (`context/metas.rs`).

use crate::auth::{Accounts, Change, LogIn, NAME_BYTES_MAX, Record};
use crate::env::Env;
use crate::error::{AuthError, Error};
use crate::format::effects::Meta;
use crate::node::coordinator::Coordinator;
use crate::node::message::{ChangeAccounts, LogInUser};

/// Maximum size of an encoded change. Every node keeps the names and keys in memory.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// Random letters per token. 52^16 values are too many to guess.
const TOKEN_LETTERS: usize = 16;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

impl<E: Env> Coordinator<E> {
    pub(super) async fn do_change_accounts(&self, request: ChangeAccounts) -> Result<(), Error> {
        let ChangeAccounts { change, stamp } = request;
        self.context.alarms.check_not_standby()?;
        if let Change::AddUser(name, _) | Change::AddRole(name) = &change
            && name.len() > NAME_BYTES_MAX
        {
            return Err(Error::RequestTooLarge);
        }
        // Serialize changes so that each is validated against the previous one's result.
        let _only = self.changes_accounts.lock().await;
        self.context.check_stamp(stamp)?;
        let number = {
            let state = self.state.borrow();
            let mut after = Accounts::clone(&state.accounts);
            if !after.apply(&change)? {
                return Ok(());
            }
            state.accounts.number + 1
        };
        let record = Record::Change(number, change).encode();
        if record.len() > RECORD_BYTES_MAX {
            return Err(Error::RequestTooLarge);
        }
        self.log(Meta::Auth(record)).await
    }

    pub(super) async fn do_log_in(&self, login: LogInUser) -> Result<String, Error> {
        let now_ns = self.context.clock.now_ns();
        if !self.context.auth.has_room(now_ns) {
            return Err(Error::TooManyRequests);
        }
        let logins = self.state.borrow().logins;
        let number = self.last_login.get().max(logins) + 1;
        self.last_login.set(number);
        let token = format!("{}.{number}", self.letters());
        let record = Record::LogIn(LogIn {
            number,
            revision: login.revision,
            user: login.user,
            token: token.clone(),
        });
        self.log(Meta::Auth(record.encode())).await?;
        // The session is missing if a user or role change was applied before the login.
        let holds = self
            .context
            .guard
            .session(&token, self.context.clock.now_ns());
        holds.map(|_| token).ok_or(AuthError::StalePermit.into())
    }

    fn letters(&self) -> String {
        let entropy = &self.context.entropy;
        // Modulo bias is negligible with a 64-bit input.
        let letter = |_| char::from(LETTERS[(entropy.next_u64() % LETTERS.len() as u64) as usize]);
        (0..TOKEN_LETTERS).map(letter).collect()
    }
}
