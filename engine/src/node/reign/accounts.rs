//! User changes, role changes and logins, decided by the leader. They are replicated
//! through group 0's log and take effect on every node once committed (`context/metas.rs`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::FutureExt;

use crate::auth::{Accounts, Change, LogIn, NAME_BYTES_MAX, Record};
use crate::env::Env;
use crate::error::{AuthError, Error};
use crate::format::effects::Meta;
use crate::node::message::{ChangeAccounts, LogInUser};
use crate::node::reign::proposals::Proposal;
use crate::node::reign::term::Term;

/// Maximum size of an encoded change. Every node keeps the names and keys in memory.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// Random letters per token. 52^16 values are too many to guess.
const TOKEN_LETTERS: usize = 16;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

pub(super) struct AccountChanges<E: Env> {
    term: Rc<Term<E>>,
    last_change: RefCell<Option<Proposal>>,
    /// Sequence number of the last login proposed.
    last_login: Cell<u64>,
}

impl<E: Env> AccountChanges<E> {
    pub fn new(term: &Rc<Term<E>>) -> Self {
        Self {
            term: term.clone(),
            last_change: RefCell::default(),
            last_login: Cell::new(0),
        }
    }

    pub async fn change(&self, request: ChangeAccounts) -> Result<(), Error> {
        let ChangeAccounts { change, stamp } = request;
        self.term.context.alarms.check_not_standby()?;
        if let Change::AddUser(name, _) | Change::AddRole(name) = &change
            && name.len() > NAME_BYTES_MAX
        {
            return Err(Error::RequestTooLarge);
        }
        // Each change is validated against the previous one's result.
        let is_pending = |change: &Proposal| change.clone().now_or_never().is_none();
        while let last @ Some(_) = { self.last_change.borrow().clone().filter(is_pending) } {
            self.term.wait_for(last).await?;
        }
        self.term.context.check_stamp(stamp)?;
        let number = {
            let state = self.term.state.borrow();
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
        let proposal = self.term.propose(Meta::Auth(record))?;
        self.last_change.replace(Some(proposal.clone()));
        self.term.outcome(proposal).await
    }

    pub async fn log_in(&self, login: LogInUser) -> Result<String, Error> {
        let now_ns = self.term.context.clock.now_ns();
        if !self.term.context.auth.has_room(now_ns) {
            return Err(Error::TooManyRequests);
        }
        let logins = self.term.state.borrow().logins;
        let number = self.last_login.get().max(logins) + 1;
        self.last_login.set(number);
        let token = format!("{}.{number}", self.letters());
        let record = Record::LogIn(LogIn {
            number,
            revision: login.revision,
            user: login.user,
            token: token.clone(),
        });
        self.term.log(Meta::Auth(record.encode())).await?;
        // The session is missing if a user or role change was applied before the login.
        let holds = self
            .term
            .context
            .guard
            .session(&token, self.term.context.clock.now_ns());
        holds.map(|_| token).ok_or(AuthError::StalePermit.into())
    }

    fn letters(&self) -> String {
        let entropy = &self.term.context.entropy;
        // Modulo bias is negligible with a 64-bit input.
        let letter = |_| char::from(LETTERS[(entropy.next_u64() % LETTERS.len() as u64) as usize]);
        (0..TOKEN_LETTERS).map(letter).collect()
    }
}
