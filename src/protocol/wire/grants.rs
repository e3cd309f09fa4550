//! The message with which two nodes of one owner merge their ledgers of access keys.

use serde::{Deserialize, Serialize};

use super::{BodyError, Rules};
use crate::model::grant::ledger::Ledger;
use crate::model::horizon::Horizon;

/// A request carries the sender's ledger. The answer carries the merged ledger, or an empty one if
/// both are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants {
    /// The ledger.
    pub ledger: Ledger,
}

impl Rules for Grants {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        if self.ledger.is_well_formed() {
            Ok(())
        } else {
            Err(BodyError::Ledger)
        }
    }
}
