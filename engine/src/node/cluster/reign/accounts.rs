//! User changes, role changes and logins, decided by the leader. They are replicated
//! through group 0's log and take effect on every node once committed (`context/metas.rs`).
//!
//! Each is decided on the accounts as all earlier proposals leave them, so none waits for another.
//! The log commits it only with those.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;

use crate::auth::{Accounts, Change, LogIn, NAME_BYTES_MAX, Record};
use crate::error::{AuthError, Error};
use crate::format::effects::Meta;
use crate::node::cluster::reign::proposals::Proposal;
use crate::node::cluster::reign::term::Term;
use crate::node::shard::admission::admit_log;
use crate::request::origin::Origin;

/// Maximum size of an encoded change. Every node keeps the names and keys in memory.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// Random letters per token. 52^16 values are too many to guess.
const TOKEN_LETTERS: usize = 16;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

pub(crate) struct AccountChanges {
    term: Rc<Term>,
    proposed: RefCell<Option<Accounts>>,
    /// Sequence number of the last login proposed.
    last_login: Cell<u64>,
}

impl AccountChanges {
    pub fn new(term: &Rc<Term>) -> Self {
        Self {
            term: term.clone(),
            proposed: RefCell::default(),
            last_login: Cell::new(0),
        }
    }

    pub async fn change(
        &self,
        change: Change,
        user: Option<Arc<str>>,
        origin: Option<Origin>,
    ) -> Result<(), Error> {
        self.term.check_open()?;
        self.term.context.check_origin(origin)?;
        match self.propose(change, user, origin) {
            Ok(Some(proposal)) => self.term.outcome(proposal).await,
            Ok(None) => self.term.confirm_proposed().await,
            Err(refusal @ Error::Auth(_)) => self.term.confirm_proposed().await.and(Err(refusal)),
            Err(error) => Err(error),
        }
    }

    /// Returns `None` if there is nothing to change.
    fn propose(
        &self,
        change: Change,
        user: Option<Arc<str>>,
        origin: Option<Origin>,
    ) -> Result<Option<Proposal>, Error> {
        let term = &self.term;
        let mut accounts = self.proposed();
        accounts.check_admin(user.as_deref())?;
        term.context.alarms.check_not_standby()?;
        let record = Record::Change(accounts.number + 1, change.clone()).encode();
        let is_long = matches!(&change, Change::AddUser(name, _) | Change::AddRole(name)
            if name.len() > NAME_BYTES_MAX);
        if is_long || record.len() > RECORD_BYTES_MAX {
            return Err(Error::RequestTooLarge);
        }
        // Nothing may fail once the accounts are changed.
        admit_log(&term.shard)?;
        if !accounts.apply(&change)? {
            return Ok(None);
        }
        accounts.number += 1;
        Ok(Some(term.propose_after(
            term.context.order.settled(),
            Meta::Auth(record),
            origin,
        )))
    }

    pub async fn log_in(&self, user: String, hash: Vec<u8>) -> Result<String, Error> {
        // It would not keep the token.
        if !self.term.context.status.is_ready() {
            return Err(Error::NoLeader);
        }
        let Some(revision) = self.revision_for(&user, &hash) else {
            self.term.wait_for_proposals().await?;
            return Err(AuthError::StalePermit.into());
        };
        let logins = self.term.state.borrow().logins;
        let number = self.last_login.get().max(logins) + 1;
        self.last_login.set(number);
        let token = format!("{}.{number}", self.letters());
        let record = Record::LogIn(LogIn {
            number,
            revision,
            user,
            token: token.clone(),
        });
        let proposal = self.term.propose(Meta::Auth(record.encode()), None)?;
        self.term.outcome(proposal).await?;
        Ok(token)
    }

    /// The auth revision at the end of the log, if the user still has that password there.
    fn revision_for(&self, user: &str, hash: &[u8]) -> Option<u64> {
        let accounts = self.proposed();
        let user = accounts.users.get(user)?;
        (accounts.is_enabled && user.password == hash).then_some(accounts.revision)
    }

    /// The accounts with all proposed changes.
    fn proposed(&self) -> RefMut<'_, Accounts> {
        let committed = &self.term.state.borrow().accounts;
        RefMut::map(self.proposed.borrow_mut(), |proposed| {
            // A standby's accounts are replaced as a whole.
            proposed.take_if(|it| it.number < committed.number);
            proposed.get_or_insert_with(|| Accounts::clone(committed))
        })
    }

    fn letters(&self) -> String {
        let entropy = &self.term.context.entropy;
        // Modulo bias is negligible with a 64-bit input.
        let letter = |_| char::from(LETTERS[(entropy.next_u64() % LETTERS.len() as u64) as usize]);
        (0..TOKEN_LETTERS).map(letter).collect()
    }
}
