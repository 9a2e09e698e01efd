//! Errors of `Pages`. Callers handle them according to [`PageError::class`].

use std::cell::RefCell;
use std::collections::BTreeSet;

use thiserror::Error;

use crate::error::{Class, Error};
use crate::format::fault::Fault;

/// Why pages could not be read or written.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PageError {
    /// A corrupt or foreign file, or an I/O error.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The page's file was rewritten and removed after the index lookup. Repeat the lookup.
    #[error("page file {file} was removed")]
    Gone { file: u32 },
}

impl PageError {
    pub(super) fn corrupt(path: &str, offset: u64, what: &str) -> Self {
        Self::Fault(Fault::corrupt(path, offset, what))
    }

    pub fn class(&self) -> Class {
        match self {
            Self::Fault(fault) => fault.class(),
            Self::Gone { .. } => Class::Retry,
        }
    }
}

/// A page that cannot be read is damaged, like one with a bad checksum. Unlike a failed write, that
/// leaves nothing else in doubt, so the node goes on and repairs it.
pub(super) fn unreadable(path: &str, offset: u64, error: &std::io::Error) -> Fault {
    Fault::corrupt(path, offset, format!("cannot read: {error}"))
}

/// Maximum number of corrupt locations that a core logs, so a failing disk cannot flood the log.
const LOGGED_MAX: usize = 256;

thread_local! {
    /// Messages already logged, since clients retry the same key.
    static LOGGED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// Logs each corrupt page once. Only reads of that page fail; the node keeps serving.
pub(super) fn log_once(fault: &Fault) {
    let what = fault.to_string();
    LOGGED.with_borrow_mut(|logged| {
        if logged.len() < LOGGED_MAX && logged.insert(what.clone()) {
            tracing::error!(
                what,
                remedy = "check the device; a cluster repairs the page from a peer, and a \
                          single node needs a restore from a snapshot, or `stoa salvage`",
                "corrupt data page; reads of it fail"
            );
        }
    });
}

impl From<PageError> for Error {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Fault(fault) => {
                if let Fault::Corrupt { .. } = fault {
                    log_once(&fault);
                }
                fault.into()
            }
            // Happens only if the caller yields between the index lookup and the load. A retry
            // repeats the lookup.
            PageError::Gone { .. } => Self::TooManyRequests,
        }
    }
}
