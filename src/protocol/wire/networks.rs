//! How the nodes of open networks tell whether they belong to the same one.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{BodyError, Rules};
use crate::log::rpc::Head;
use crate::model::horizon::Horizon;
use crate::model::member::Member;

/// The short form of an open network's id, which every request of its nodes has.
///
/// It guards against accidents and not against attackers, so 32 random bits are enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NetworkTag(u32);

impl NetworkTag {
    /// The tag of the nodes that have no log yet.
    pub const NONE: Self = Self(0);

    /// Returns the tag of the network with that id. The id of an open network is that of its first
    /// log: see [`crate::log::disk::Founding::ancestor`].
    pub fn of(network: Uuid) -> Self {
        let (random_bits, ..) = network.as_fields();
        Self(random_bits.max(1))
    }
}

/// What a node says of itself to one that may belong to another network. It is all that the nodes
/// of two networks learn of each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visit {
    /// The node's own claim.
    pub member: Member,
    /// Its network, or the one that it is just joining.
    pub network: NetworkTag,
    /// Its log; absent if it has none, or is just joining one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<Head>,
    /// Whether it has a record, or has delivered a message.
    pub has_data: bool,
    /// How many nodes its network has, whether they are running or not.
    pub nodes: usize,
}

impl Rules for Option<Box<Visit>> {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        match self {
            Some(visit) => Ok(visit.member.validate(horizon)?),
            None => Ok(()),
        }
    }
}
