//! The message with which two nodes of the same owner synchronise their lists of tokens and S3 key pairs (ledgers).

use serde::{Deserialize, Serialize};

use super::{BodyError, Rules, at_most};
use crate::model::grant::ledger::{LedgerEntry, MAX_COUNTING, MAX_KEPT, MAX_NAME};
use crate::model::horizon::Horizon;

/// In a request, the sender's ledger. In an answer, the entries that the caller did not have as they are now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants {
    /// The entries.
    pub entries: Vec<LedgerEntry>,
}

impl Rules for Grants {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.entries.len(), MAX_KEPT)?;
        self.entries.iter().try_for_each(|entry| {
            at_most(entry.name.len(), MAX_NAME)?;
            at_most(entry.pair.as_ref().map_or(0, |pair| pair.secret.len()), MAX_NAME)?;
            at_most(entry.used.len(), MAX_COUNTING)
        })
    }
}
