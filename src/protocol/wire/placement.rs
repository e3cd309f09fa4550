//! Wire messages for replica placement: counting replicas, handing off a surplus replica, and exchanging the cluster
//! map (the layout).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{BodyError, MAX_MEMBERS, Rules, at_most};
use crate::model::horizon::Horizon;
use crate::model::ids::ContentHash;
use crate::model::layout::retention::Names;
use crate::model::layout::{Layout, MAX_ZONE};

/// Most payloads in one question.
pub const MAX_COUNTED: usize = 256;

/// In a request, payloads that the receiver may keep. In an answer, those that it does keep.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keeps {
    /// The payloads.
    pub hashes: BTreeSet<ContentHash>,
}

/// The sender wants to hand off its copies, and asks whether it can rely on the receiver's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoffRequest {
    /// The payloads, with their names at the sender.
    pub copies: BTreeMap<ContentHash, Names>,
}

impl Rules for Keeps {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.hashes.len(), MAX_COUNTED)
    }
}

impl Rules for HandoffRequest {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.copies.len(), MAX_COUNTED)
    }
}

impl Rules for Layout {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        at_most(self.offers.len(), MAX_MEMBERS)?;
        horizon.counts(self.offers.values().map(|offer| offer.serial).chain(self.settings.map(|settings| settings.serial)))?;
        self.offers.values().flat_map(|offer| &offer.zone).try_for_each(|zone| at_most(zone.len(), MAX_ZONE))
    }
}
