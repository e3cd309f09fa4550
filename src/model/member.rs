//! The entries of the membership list. Nodes gossip these entries as claims, each of which states a
//! member's address, incarnation number and state. This module defines which of two claims takes
//! precedence.
//!
//! The order is that of SWIM (Das, Gupta, Motivala, DSN 2002, section 4.2): a higher incarnation
//! number overrides a lower one, and at the same incarnation, dead overrides suspect and suspect
//! overrides alive. There are two more states. A member has **left** if it announced its own
//! shutdown. It is **forgotten** if an operator removed it, which requires that it is dead or has
//! left.

use serde::{Deserialize, Serialize};

use crate::admission::{Charter, Expulsion, Proof};
use crate::horizon::{BeyondHorizon, Horizon};
use crate::ids::{NodeId, PublicKey};
use crate::owner::{FOUNDER, OwnerId};

/// What an operator should do about a member whose protocol version does not work with that of the
/// others.
pub const UPGRADE_ADVICE: &str = "upgrade all nodes one release at a time: see docs/upgrading.md";

/// Longest address, in bytes.
pub const MAX_ADDRESS: usize = 256;
/// Longest name of a node, in bytes. Linux has the same limit for host names.
pub const MAX_NAME: usize = 64;
/// The most relays of one member.
pub const MAX_RELAYS: usize = 2;

/// The believed state of a member. At the same incarnation, a later variant overrides an earlier
/// one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// It answers.
    Alive,
    /// It did not answer; it may still refute the suspicion.
    Suspect,
    /// It did not answer for long enough. Nodes still try it, at growing intervals.
    Dead,
    /// It said goodbye. Nodes still try it, like a dead member.
    Left,
    /// An operator said that it will not come back. Nodes list it, but neither call nor count it.
    /// This is no ban: a node that comes back raises its incarnation, and is a member again.
    Forgotten,
}

impl MemberState {
    /// Whether nodes hold exchanges with it.
    pub fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
            Self::Forgotten => "forgotten",
        }
    }
}

/// Whether other members can call a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    /// No member has called since the start. The node may be alone, or cut off.
    Unknown,
    /// The node reaches a member, and waits for the first call.
    Checking,
    /// Members call it at its address.
    Direct,
    /// Members call it, and some of them need a relay for that.
    Relayed,
    /// The node reaches members, but they can call it neither directly nor through a relay.
    Unreachable,
}

impl Reachability {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Checking => "checking",
            Self::Direct => "direct",
            Self::Relayed => "relayed",
            Self::Unreachable => "unreachable",
        }
    }

    /// Whether members are known to call the node.
    pub fn is_called(self) -> bool {
        matches!(self, Self::Direct | Self::Relayed)
    }
}

/// A claim about a node, as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its identity.
    pub id: NodeId,
    /// The base URL under which others reach it, such as `http://127.0.0.1:7701`.
    pub address: String,
    /// Its incarnation number; only the node itself raises it.
    pub incarnation: u64,
    /// Its believed state.
    pub state: MemberState,
    /// Its first Ed25519 public key in hexadecimal; the id is made from it.
    pub key: PublicKey,
    /// Its place in a closed network; `None` in an open one.
    #[serde(rename = "signed", default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<Box<Proof>>,
}

/// One node's statement that a member does not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Suspicion {
    /// The suspect.
    pub id: NodeId,
    /// The suspected incarnation. A later one refutes the suspicion.
    pub incarnation: u64,
    /// The node that got no answer itself.
    pub by: NodeId,
}

/// Why a node rejects a claim about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// The id must be made from the key.
    #[error("the id of a member does not match its public key")]
    KeyMismatch,
    /// The address must be an `http://` or `https://` base URL without a path, of at most
    /// [`MAX_ADDRESS`] bytes.
    #[error("the address of a member is not a base URL such as http://127.0.0.1:7701")]
    InvalidAddress,
    /// There may be at most [`MAX_RELAYS`].
    #[error("a member has too many relays")]
    TooManyRelays,
    /// See [`is_node_name`] and [`crate::owner::is_name`].
    #[error("a member or its owner has an invalid name")]
    InvalidName,
    /// An incarnation that no node can have reached.
    #[error("a member has an invalid incarnation number: {0}")]
    InvalidIncarnation(#[from] BeyondHorizon),
}

impl Member {
    /// Checks the rules for every claim from outside.
    pub fn validate(&self, horizon: Horizon) -> Result<(), MemberError> {
        if NodeId::from_public_key(&self.key.0) != self.id {
            return Err(MemberError::KeyMismatch);
        }
        horizon.counts([self.incarnation])?;
        if self.relays().len() > MAX_RELAYS {
            return Err(MemberError::TooManyRelays);
        }
        // No signature that this node checks covers the alternate admission, so its size needs a
        // limit of its own.
        let alternate_guest = self
            .proof
            .as_ref()
            .and_then(|proof| proof.alternate.as_ref()?.admission.charter.as_ref());
        if !self.name().is_none_or(is_node_name)
            || !alternate_guest.is_none_or(|charter| crate::owner::is_name(&charter.guest.name))
        {
            return Err(MemberError::InvalidName);
        }
        if is_base_url(&self.address) {
            Ok(())
        } else {
            Err(MemberError::InvalidAddress)
        }
    }

    /// What people see of its state: the name of the state, or `expelled`.
    pub fn shown_state(&self) -> &'static str {
        if self.is_expelled() {
            "expelled"
        } else {
            self.state.name()
        }
    }

    /// Whether this claim replaces `held`. An expulsion replaces every other claim, and a later key
    /// an earlier one.
    pub fn overrides(&self, held: &Self) -> bool {
        let rank = |claim: &Self| {
            (
                claim.expulsion().map(|expulsion| expulsion.scope),
                claim.keys().count(),
                claim.incarnation,
                claim.state,
            )
        };
        rank(self) > rank(held)
    }

    /// All keys that it has had, in their order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = PublicKey> {
        std::iter::once(self.key).chain(
            self.proof
                .iter()
                .flat_map(|proof| &proof.successors)
                .map(|successor| successor.key),
        )
    }

    /// The key that it has now.
    pub fn present_key(&self) -> PublicKey {
        self.keys().next_back().unwrap_or(self.key)
    }

    /// The id made from its present key, by which connections know it. That is its own id until it
    /// replaces its key.
    pub fn key_id(&self) -> NodeId {
        let key = self.present_key();
        if key == self.key {
            self.id
        } else {
            NodeId::from_public_key(&key.0)
        }
    }

    /// Where to call it, and who must answer there.
    pub fn target(&self) -> Target {
        Target {
            id: Some(self.id),
            key: Some(self.key_id()),
            address: self.address.clone(),
        }
    }

    /// The members through which it can be called; none if it needs none, or the network is open.
    pub fn relays(&self) -> &[NodeId] {
        self.proof.as_ref().map_or(&[], |proof| &proof.relays)
    }

    /// The name that its operator has given it. Only the claims of a closed network have one.
    pub fn name(&self) -> Option<&str> {
        self.proof.as_ref()?.name.as_deref()
    }

    /// Whether it stands where that other member of its closed network stood: it has the same
    /// owner, and the same given name or the same address. The address of a hidden member proves
    /// nothing, because it may be in another home. The other's relays do not matter: a node that
    /// stops answering takes some just before its end.
    pub fn has_place_of(&self, other: &Self) -> bool {
        let has_address = self.address == other.address && self.relays().is_empty();
        let has_name = self.name().is_some() && self.name() == other.name();
        self.proof.is_some()
            && self.id != other.id
            && self.owner() == other.owner()
            && (has_address || has_name)
    }

    /// The charter of its owner, if that is a guest.
    pub fn charter(&self) -> Option<&Charter> {
        self.proof.as_ref()?.admission.charter.as_ref()
    }

    /// Its owner.
    pub fn owner(&self) -> OwnerId {
        self.proof
            .as_ref()
            .map_or(OwnerId::FOUNDER, |proof| proof.admission.owner())
    }

    /// The name of its owner; `None` in an open network.
    pub fn owner_name(&self) -> Option<&str> {
        self.proof.as_ref().map(|_| {
            self.charter()
                .map_or(FOUNDER, |charter| &charter.guest.name)
        })
    }

    /// Whether it may be a voter of the log. The nodes of guests may not.
    pub fn may_vote(&self) -> bool {
        self.charter().is_none()
    }

    /// Whether it has the key of its owner, and so needed no invitation.
    pub fn has_owner_key(&self) -> bool {
        self.proof
            .as_ref()
            .is_some_and(|proof| proof.admission.terms.uses == 0)
    }

    /// What shows that it is out of its closed network.
    pub fn expulsion(&self) -> Option<Expulsion> {
        self.proof.as_ref()?.expulsion
    }

    /// Whether it is out of its closed network.
    pub fn is_expelled(&self) -> bool {
        self.expulsion().is_some()
    }

    /// The claim that it is expelled.
    pub fn expelled(&self, expulsion: Expulsion) -> Self {
        let proof = self.proof.clone().map(|proof| {
            Box::new(Proof {
                expulsion: Some(expulsion),
                ..*proof
            })
        });
        Self {
            state: MemberState::Forgotten,
            proof,
            ..self.clone()
        }
    }
}

/// Whether a text can be the name of a node: one word of ASCII letters, digits, `-`, `_` and `.`.
pub fn is_node_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Whether `address` is a base URL: a scheme, a host, perhaps a port, and nothing after it.
pub fn is_base_url(address: &str) -> bool {
    let Some(authority) = address
        .strip_prefix("http://")
        .or_else(|| address.strip_prefix("https://"))
    else {
        return false;
    };
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    !authority.is_empty() && address.len() <= MAX_ADDRESS && authority.bytes().all(plain)
}

/// The node to call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The node expected there; `None` if an operator gave only the address.
    pub id: Option<NodeId>,
    /// The id made from the key that it must show: see [`Member::key_id`].
    pub key: Option<NodeId>,
    /// Base URL.
    pub address: String,
}

impl Target {
    /// The node with that id and its first key, or any node, at that address.
    pub fn new(id: Option<NodeId>, address: String) -> Self {
        Self {
            id,
            key: id,
            address,
        }
    }
}
