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

use crate::admission::{Charter, Expulsion, Proof, Scope};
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
    /// The member responds.
    Alive,
    /// The member did not respond, but may still refute the suspicion.
    Suspect,
    /// The member did not refute a suspicion in time. Nodes still try to reach it, at growing
    /// intervals.
    Dead,
    /// The member announced its shutdown. Nodes still try to reach it, like a dead member.
    Left,
    /// An operator said that it will not come back. Nodes list it, but neither call nor count it.
    /// This is no ban: a node that comes back raises its incarnation, and is a member again.
    Forgotten,
}

impl MemberState {
    /// Returns whether the member is alive or suspect. Nodes hold exchanges only with such members.
    pub fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// Returns this state's name in JSON.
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
    /// Members call the node at its address.
    Direct,
    /// Members call the node, and some of them need a relay for that.
    Relayed,
    /// The node reaches members, but they can call it neither directly nor through a relay.
    Unreachable,
}

impl Reachability {
    /// Returns this state's name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Checking => "checking",
            Self::Direct => "direct",
            Self::Relayed => "relayed",
            Self::Unreachable => "unreachable",
        }
    }

    /// Returns whether members are known to call the node.
    pub fn is_called(self) -> bool {
        matches!(self, Self::Direct | Self::Relayed)
    }
}

/// A claim about a node, as it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's identity.
    pub id: NodeId,
    /// The base URL under which others reach it, such as `http://127.0.0.1:7701`.
    pub address: String,
    /// The member's incarnation number; only the node itself raises it.
    pub incarnation: u64,
    /// The member's believed state.
    pub state: MemberState,
    /// The member's first Ed25519 public key in hexadecimal; the id is made from it.
    pub key: PublicKey,
    /// The member's proof that it belongs to a closed network; `None` in an open network.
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
    /// Checks the id, the limits, the names and the address of a claim from another node.
    /// Signatures are not checked.
    pub fn validate(&self, horizon: Horizon) -> Result<(), MemberError> {
        if NodeId::from_public_key(&self.key.0) != self.id {
            return Err(MemberError::KeyMismatch);
        }
        horizon.counts([self.incarnation])?;
        if self.relays().len() > MAX_RELAYS {
            return Err(MemberError::TooManyRelays);
        }
        if let Some(name) = self.name()
            && !is_node_name(name)
        {
            return Err(MemberError::InvalidName);
        }
        // No signature that this node checks covers the alternate admission, so its size needs a
        // limit of its own.
        if let Some(proof) = &self.proof
            && let Some(alternate) = &proof.alternate
            && let Some(charter) = &alternate.admission.charter
            && !crate::owner::is_name(&charter.guest.name)
        {
            return Err(MemberError::InvalidName);
        }
        if !is_base_url(&self.address) {
            return Err(MemberError::InvalidAddress);
        }
        Ok(())
    }

    /// Returns the state to show to people: `expelled`, or else the name of the member's state.
    pub fn shown_state(&self) -> &'static str {
        if self.is_expelled() {
            "expelled"
        } else {
            self.state.name()
        }
    }

    /// Returns whether this claim replaces the claim `held` about the same node.
    pub fn overrides(&self, held: &Self) -> bool {
        self.precedence() > held.precedence()
    }

    /// Returns the key by which claims about one node are compared. An expulsion counts most, then
    /// a later key, then a higher incarnation number, and then the state.
    fn precedence(&self) -> (Option<Scope>, usize, u64, MemberState) {
        let expulsion = self.expulsion().map(|expulsion| expulsion.scope);
        (expulsion, self.keys().count(), self.incarnation, self.state)
    }

    /// Returns all keys that this member has had, oldest first.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = PublicKey> {
        let successors = match &self.proof {
            Some(proof) => proof.successors.as_slice(),
            None => &[],
        };
        let later_keys = successors.iter().map(|successor| successor.key);
        std::iter::once(self.key).chain(later_keys)
    }

    /// Returns this member's latest key.
    pub fn present_key(&self) -> PublicKey {
        self.keys().next_back().unwrap_or(self.key)
    }

    /// Returns the id that is derived from this member's present key. Connections identify the
    /// member by this id. It equals the member's own id until the member replaces its key.
    pub fn key_id(&self) -> NodeId {
        let key = self.present_key();
        if key == self.key {
            self.id
        } else {
            NodeId::from_public_key(&key.0)
        }
    }

    /// Returns the address at which to call this member, and the identity that must answer there.
    pub fn target(&self) -> Target {
        Target {
            id: Some(self.id),
            key: Some(self.key_id()),
            address: self.address.clone(),
        }
    }

    /// Returns the relays through which this member can be called. There are none if it needs none,
    /// or if the network is open.
    pub fn relays(&self) -> &[NodeId] {
        self.proof.as_ref().map_or(&[], |proof| &proof.relays)
    }

    /// Returns the name that the operator has given this member. Only the claims of a closed
    /// network have one.
    pub fn name(&self) -> Option<&str> {
        self.proof.as_ref()?.name.as_deref()
    }

    /// Returns whether this member appears to replace `other`. It must be a different node of the
    /// same owner, and have the same name or the same address.
    pub fn has_place_of(&self, other: &Self) -> bool {
        if self.id == other.id || self.owner() != other.owner() {
            return false;
        }
        // An equal address counts only if this member needs no relays. Otherwise it may be an
        // address in another private network. The relays of `other` are ignored, because a failing
        // node takes some just before it stops.
        let has_same_address = self.address == other.address && self.relays().is_empty();
        let has_same_name = self.name().is_some() && self.name() == other.name();
        has_same_address || has_same_name
    }

    /// Returns the charter of this member's owner, if the owner is a guest.
    pub fn charter(&self) -> Option<&Charter> {
        self.proof.as_ref()?.admission.charter.as_ref()
    }

    /// Returns this member's owner.
    pub fn owner(&self) -> OwnerId {
        self.proof
            .as_ref()
            .map_or(OwnerId::FOUNDER, |proof| proof.admission.owner())
    }

    /// Returns the name of this member's owner; `None` in an open network.
    pub fn owner_name(&self) -> Option<&str> {
        let proof = self.proof.as_ref()?;
        match &proof.admission.charter {
            Some(charter) => Some(&charter.guest.name),
            None => Some(FOUNDER),
        }
    }

    /// Returns whether this member may be a voter of the log. The nodes of guests may not.
    pub fn may_vote(&self) -> bool {
        self.charter().is_none()
    }

    /// Returns whether this member has the key of its owner, and so needed no invitation.
    pub fn has_owner_key(&self) -> bool {
        self.proof
            .as_ref()
            .is_some_and(|proof| proof.admission.terms.uses == 0)
    }

    /// Returns this member's expulsion, if it was expelled.
    pub fn expulsion(&self) -> Option<Expulsion> {
        self.proof.as_ref()?.expulsion
    }

    /// Returns whether this member was expelled from its closed network.
    pub fn is_expelled(&self) -> bool {
        self.expulsion().is_some()
    }

    /// Returns a copy of this claim that carries `expulsion`, and marks the member as forgotten.
    pub fn expelled(&self, expulsion: Expulsion) -> Self {
        let mut claim = self.clone();
        claim.state = MemberState::Forgotten;
        if let Some(proof) = &mut claim.proof {
            proof.expulsion = Some(expulsion);
        }
        claim
    }
}

/// Returns whether a text can be the name of a node: one word of ASCII letters, digits, `-`, `_`
/// and `.`.
pub fn is_node_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Returns whether `address` is a base URL: a scheme, a host, perhaps a port, and nothing after it.
pub fn is_base_url(address: &str) -> bool {
    let Some(authority) = address
        .strip_prefix("http://")
        .or_else(|| address.strip_prefix("https://"))
    else {
        return false;
    };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    !authority.is_empty() && address.len() <= MAX_ADDRESS && authority.bytes().all(is_allowed)
}

/// The node to call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The node expected there; `None` if an operator gave only the address.
    pub id: Option<NodeId>,
    /// The id that is derived from the key which the node must present: see [`Member::key_id`].
    pub key: Option<NodeId>,
    /// Base URL.
    pub address: String,
}

impl Target {
    /// Creates a target at `address`. With an `id`, that node must answer with its first key.
    /// Without one, any node may answer.
    pub fn new(id: Option<NodeId>, address: String) -> Self {
        Self {
            id,
            key: id,
            address,
        }
    }
}
