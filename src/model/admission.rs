//! Admission to a closed network: invitations, the certificate chain of a node, and expulsion.
//!
//! Every node belongs to an owner. The founder is the owner who created the network, and the owners
//! whom the founder invites are guests. Each owner has a key, and the founder's is the network's
//! key. A chain of signatures leads from the network's key to every node. The part of the chain
//! that certifies a guest's key is the guest's charter:
//!
//! ```text
//! network --> invitation --> guest's key --> invitation --> node     a node of a guest
//!         \_________ Charter __________/
//! network ---------------------------------> invitation --> node     a node of the founder
//! ```
//!
//! 1. An [`Invitation`] is a key pair. Its secret key is in the text that the user copies, and the
//!    invited node uses it to sign its own key. The complete chain is the node's [`Admission`].
//! 2. Every membership entry (claim) that nodes gossip carries the admission in its [`Proof`]. So
//!    membership spreads by ordinary gossip, even to nodes that were offline when the member
//!    joined.
//! 3. An invitation expires, but a membership does not. When a node first hears of a new member, it
//!    checks the invitation's expiry and number of uses, unless the news comes from a trusted node.
//!    There is no global count: if the last use of an invitation is spent at two nodes
//!    simultaneously, both new nodes are admitted.
//! 4. An [`Expulsion`] overrides all claims about a node, older or newer. It also revokes the
//!    invitation with which the node joined, so that a stolen machine cannot spend the invitation's
//!    remaining uses.
//! 5. An owner's key is derived from the [`NetworkSecret`] in the configuration of its nodes. A
//!    node that has the secret admits itself. The founder can replace the secret: the network then
//!    keeps its id, and every node needs a new admission.
//!
//! Every signature covers a purpose string, the network's id, and the binary fields.

mod attestation;
mod credentials;
pub mod founding;
mod invitation;
mod proof;
mod routine;
mod secret;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::attestation::{Attestation, Signer};
pub use self::credentials::{
    Configured, Credentials, Enrolment, NodeCredentials, OwnerKey, OwnerSecrets,
};
pub use self::invitation::{Entrance, FORMAT, Invitation, InvitationError, MAX_ENTRANCES};
pub use self::proof::{Alternate, Expulsion, MAX_SUCCESSORS, Proof, Scope, Successor};
pub use self::routine::RoutineChange;
pub use self::secret::{NetworkSecret, SecretError};
use crate::ids::{NetworkId, NodeId, PublicKey};
use crate::member::Member;
use crate::owner::{Guest, OwnerId};
use crate::signing::{SecretKey, Signature};
use crate::time::WallTime;

/// Most nodes that a guest may ever bring, so that it cannot fill the list of members.
pub const MAX_NODES_OF_GUEST: usize = 256;
const INVITED: &[u8] = b"gossip-cdn: this key invites to the network";
const ACCEPTED: &[u8] = b"gossip-cdn: this key was invited to the network";

/// A closed network, as its members know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The id of the network, which never changes.
    pub id: NetworkId,
    /// The founder's present key.
    pub key: PublicKey,
}

/// The part of an invitation that an owner's key signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The public half of the invitation.
    pub key: PublicKey,
    /// When the invitation expires.
    pub until: WallTime,
    /// How often the invitation may be used; 0 for the nodes that have the owner's key, which need
    /// no invitation.
    pub uses: u32,
    signature: Signature,
}

/// A certificate that a key belongs to a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter {
    /// The guest.
    pub guest: Guest,
    /// The guest's key.
    pub key: PublicKey,
    terms: Terms,
    accepted: Signature,
}

/// A certificate that a node was invited to a closed network. It also names the node's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The charter of the node's owner; `None` if the owner is the founder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charter: Option<Charter>,
    /// The invitation with which the node joined.
    pub terms: Terms,
    /// The fingerprint of the network's key at the start of the chain.
    pub authority: u32,
    /// How often the node had replaced its key when it was admitted. The keys before that may have
    /// been stolen.
    pub rotations: usize,
    accepted: Signature,
}

/// Why a closed network refuses a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// The node presents no admission, or the admission of another network.
    #[error(
        "this network is closed, and the node has neither its secret nor an invitation to it: see \
         `gossip-cdn secret` and `gossip-cdn invite`"
    )]
    Uninvited,
    /// The invitation has expired, or was revoked.
    #[error("the invitation has expired: create a new one with `gossip-cdn invite`")]
    Ended,
    /// The invitation has no uses left.
    #[error("the invitation has already been used: create a new one with `gossip-cdn invite`")]
    Used,
    /// Its owner has [`MAX_NODES_OF_GUEST`] already.
    #[error(
        "the node's owner already has {MAX_NODES_OF_GUEST} nodes, which is the limit for a guest \
         (an invited owner)"
    )]
    TooMany,
    /// The node calls with a key that it has replaced.
    #[error(
        "the node's key was replaced with --new-key, so the node is running from an old copy of \
         its data folder"
    )]
    OldKey,
    /// The node or its owner was expelled.
    #[error("the node was expelled from this network")]
    Expelled,
    /// The node that receives the call was expelled itself.
    #[error("the receiving node was expelled from its network and refuses all requests")]
    Outside,
}

impl Terms {
    /// Signs the invitation whose public key is `key`. If `guest` is given, the invitation is for
    /// that new owner. Otherwise it is for more nodes of the owner of `signer`.
    fn sign(
        signer: &SecretKey,
        network: Network,
        key: PublicKey,
        until: WallTime,
        uses: u32,
        guest: Option<&Guest>,
    ) -> Self {
        let unsigned = Self {
            key,
            until,
            uses,
            signature: Signature([0; 64]),
        };
        Self {
            signature: signer.sign(&unsigned.signed_bytes(network, guest)),
            ..unsigned
        }
    }

    fn are_signed_by(&self, signer: PublicKey, network: Network, guest: Option<&Guest>) -> bool {
        signer.has_signed(&self.signed_bytes(network, guest), self.signature)
    }

    /// Returns the bytes that the signature of these terms covers.
    fn signed_bytes(&self, network: Network, guest: Option<&Guest>) -> Vec<u8> {
        let guest = guest.map(invitation::guest_bytes).unwrap_or_default();
        [
            INVITED,
            network.id.0.as_bytes(),
            &self.key.0,
            &self.until.0.to_be_bytes(),
            &self.uses.to_be_bytes(),
            &guest,
        ]
        .concat()
    }
}

/// Returns the bytes that an invitation's key signs to admit `keys`. These are either the key of a
/// guest, or all keys that a node has had.
fn acceptance_bytes(network: Network, keys: &[PublicKey]) -> Vec<u8> {
    let key_bytes: Vec<u8> = keys.iter().flat_map(|key| key.0).collect();
    [ACCEPTED, network.id.0.as_bytes(), &key_bytes].concat()
}

impl Charter {
    /// Returns whether the network's key has signed the guest's invitation, and that invitation has
    /// signed the guest's key.
    fn is_valid(&self, network: Network) -> bool {
        if !self
            .terms
            .are_signed_by(network.key, network, Some(&self.guest))
        {
            return false;
        }
        let acceptance = acceptance_bytes(network, &[self.key]);
        self.terms.key.has_signed(&acceptance, self.accepted)
    }
}

impl Admission {
    /// Returns the node's owner.
    pub fn owner(&self) -> OwnerId {
        self.charter
            .as_ref()
            .map_or(OwnerId::FOUNDER, |charter| charter.guest.id)
    }

    /// Returns whether the chain of signatures leads from the key of `network` to a node. `keys`
    /// are all keys that the node has had, oldest first.
    pub fn admits(&self, network: Network, keys: impl Iterator<Item = PublicKey>) -> bool {
        if self.authority != network.key.fingerprint() {
            return false;
        }

        // The founder's key is the network's key. Any other owner's key is certified by a charter.
        let owner_key = match &self.charter {
            None => network.key,
            Some(charter) if charter.is_valid(network) => charter.key,
            Some(_) => return false,
        };
        if !self.terms.are_signed_by(owner_key, network, None) {
            return false;
        }

        // The invitation has signed only the keys that the node had had by its admission.
        let keys: Vec<PublicKey> = keys.collect();
        let Some(signed_keys) = keys.get(..=self.rotations) else {
            return false;
        };
        let acceptance = acceptance_bytes(network, signed_keys);
        self.terms.key.has_signed(&acceptance, self.accepted)
    }

    /// Returns the terms of the invitation through which a new node enters the network. For the
    /// first node of a guest, that is the invitation of the guest itself, in the charter. For any
    /// other node, it is the node's own.
    pub fn invitation(&self, is_first_node: bool) -> Terms {
        match &self.charter {
            Some(charter) if is_first_node => charter.terms,
            Some(_) | None => self.terms,
        }
    }

    /// Checks that a new node may join with this admission at the time `now`. `known` are the
    /// proofs of the members that have the same owner.
    ///
    /// A guest is an owner other than the network's founder, and its charter is the certificate of
    /// its key. `terms` are those of the invitation that the node itself has used.
    pub fn joins(&self, now: WallTime, known: &[&Proof]) -> Result<(), NotAdmitted> {
        let is_owner_expelled = known
            .iter()
            .any(|proof| proof.expelled() == Some(Scope::Owner));
        if is_owner_expelled {
            return Err(NotAdmitted::Expelled);
        }

        // A guest's first node uses up the guest's invitation. Later nodes need the same charter.
        if let Some(charter) = &self.charter {
            let is_first_node = known.is_empty();
            if is_first_node && now > charter.terms.until {
                return Err(NotAdmitted::Ended);
            }
            let is_known_charter = known
                .iter()
                .any(|proof| proof.admission.charter == self.charter);
            if !is_first_node && !is_known_charter {
                return Err(NotAdmitted::Used);
            }
        }

        // Zero uses mark a node that has admitted itself with its owner's key. No limits apply.
        if self.terms.uses == 0 {
            return Ok(());
        }

        let earlier_uses = known
            .iter()
            .filter(|proof| proof.admission.terms.key == self.terms.key);
        // Expelling a node also revokes the invitation with which it joined.
        let is_revoked = earlier_uses.clone().any(|proof| proof.expulsion.is_some());
        if now > self.terms.until || is_revoked {
            return Err(NotAdmitted::Ended);
        }
        if earlier_uses.count() >= self.terms.uses as usize {
            return Err(NotAdmitted::Used);
        }
        Ok(())
    }
}

/// Returns the members whose invitation, or whose owner's invitation, was used more often than its
/// terms allow. That happens if the last use is spent at two nodes simultaneously.
pub fn overbooked<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeSet<NodeId> {
    /// The keys that one invitation has admitted, each with the members that rely on that key.
    type Invitees = BTreeMap<PublicKey, Vec<NodeId>>;

    let mut invitations: BTreeMap<(PublicKey, u32), Invitees> = BTreeMap::new();
    let mut add_use = |terms: Terms, invitee: PublicKey, node: NodeId| {
        let invitees = invitations.entry((terms.key, terms.uses)).or_default();
        invitees.entry(invitee).or_default().push(node);
    };
    for member in members.filter(|member| !member.is_expelled()) {
        if let Some(proof) = &member.proof {
            add_use(proof.admission.terms, member.key, member.id);
        }
        if let Some(charter) = member.charter() {
            add_use(charter.terms, charter.key, member.id);
        }
    }

    let mut overbooked = BTreeSet::new();
    for ((_, allowed_uses), invitees) in invitations {
        // Zero uses mark nodes that have admitted themselves with their owner's key, without limit.
        if allowed_uses > 0 && invitees.len() > allowed_uses as usize {
            overbooked.extend(invitees.into_values().flatten());
        }
    }
    overbooked
}

#[cfg(test)]
mod tests;
