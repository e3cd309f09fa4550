//! Wire messages for membership: member lists, failure detector probes, and registration with a
//! bootstrap node.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{BodyError, MAX_MEMBERS, NetworkTag, Rules, at_most};
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberError, is_base_url};
use crate::model::summary::Root;

/// Opens an exchange of members. The receiver merges the claims and answers with a [`MemberList`]
/// of the same extent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersRequest {
    /// The claims: all of the sender's, or those that changed in the last minute.
    pub members: Vec<Member>,
    /// Whether this is the sender's full list, and the sender wants the receiver's full list.
    pub full: bool,
}

/// Asks whether the receiver reaches another node, or is that node itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The node to reach.
    pub id: NodeId,
    /// Its address.
    pub address: String,
}

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probed {
    /// Whether the probed node has just answered.
    pub alive: bool,
}

/// Members as the sender knows them, itself included.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// The claims.
    pub members: Vec<Member>,
    /// The fingerprint of all that the sender knows; absent from a bootstrap node, which has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<u64>,
}

impl Rules for MemberList {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        validate_members(&self.members, MAX_MEMBERS, horizon)
    }
}

impl Rules for MembersRequest {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        validate_members(&self.members, MAX_MEMBERS, horizon)
    }
}

impl Rules for Probed {}

impl Rules for Probe {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        if is_base_url(&self.address) {
            Ok(())
        } else {
            Err(MemberError::InvalidAddress.into())
        }
    }
}

/// Checks that no claim breaks a rule, and that there are at most `bound`.
pub(super) fn validate_members(
    members: &[Member],
    bound: usize,
    horizon: Horizon,
) -> Result<(), BodyError> {
    at_most(members.len(), bound)?;
    for member in members {
        member.validate(horizon)?;
    }
    Ok(())
}

/// Every running node sends a [`Join`] to each of its bootstrap nodes within this time, whether or
/// not they answer. So a bootstrap node that has listened for this long has heard of every log
/// whose members can reach it.
pub const JOIN_PERIOD: Duration = Duration::from_secs(10);

/// A node introduces itself to a bootstrap node, and does so again every few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The node itself.
    pub member: Member,
    /// How many records it has, tombstones included.
    pub records: u64,
    /// Bytes of the blocks it holds.
    pub block_bytes: u64,
    /// Root of its record set.
    pub root: Root,
    /// Blocks that it wants and does not have yet.
    #[serde(default)]
    pub wanted: u64,
    /// How many messages it has delivered.
    #[serde(default)]
    pub messages: u64,
    /// Figures for users. The program around the core adds them, because the core does not need
    /// them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Program>,
    /// The nodes it exchanged with since the last time.
    pub exchanged: BTreeSet<NodeId>,
    /// The log that it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "history")]
    pub log: Option<Uuid>,
    /// Whether the node can be chosen to create the network's log: it belongs to no log, and the
    /// receiver is the first bootstrap node of its list.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_found: bool,
    /// Its open network. A closed network has no tag, and release 0.1.0 sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkTag>,
    /// Whether the node calls the default address, because its operator has named no bootstrap
    /// node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unasked: bool,
}

/// What a [`Join`] says about the program that runs the core.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// Its version.
    pub version: String,
    /// The number of its live blobs.
    pub blobs: u64,
}

impl Program {
    /// Longest name of a version, in bytes.
    pub const MAX_VERSION: usize = 32;

    /// Returns whether the version is a short word that is safe to show to users.
    pub fn is_plain(&self) -> bool {
        self.version.len() <= Self::MAX_VERSION
            && self.version.bytes().all(|byte| byte.is_ascii_graphic())
    }
}

/// A bootstrap node's answer to a [`Join`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Introduction {
    /// Members to contact.
    pub members: Vec<Member>,
    /// Whether the bootstrap node has chosen the asking node to create the network's log. A node
    /// that already belongs to a log ignores this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub founder: bool,
}
