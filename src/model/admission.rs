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
//!
//! 5. An owner's key is made from the [`NetworkSecret`] in the configuration of its nodes. A node
//!    that has it admits itself. The founder can replace it: the network then keeps its id, and
//!    every node needs a new admission.
//!
//! Every signature covers a purpose string, the network's id, and the binary fields.

mod credentials;
pub mod founding;
mod invitation;
mod proof;
mod secret;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::credentials::{Configured, Credentials, Enrolment, NodeCredentials, OwnerKey};
pub use self::invitation::{Entrance, FORMAT, Invitation, InvitationError, MAX_ENTRANCES};
pub use self::proof::{Alternate, Expulsion, MAX_SUCCESSORS, Proof, Scope, Successor};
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
    /// It never changes.
    pub id: NetworkId,
    /// The founder's present key.
    pub key: PublicKey,
}

/// What an owner's key has signed of an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The public half of the invitation.
    pub key: PublicKey,
    /// When it ends.
    pub until: WallTime,
    /// How often it may be used; 0 for the nodes that have the owner's key, which need no
    /// invitation.
    pub uses: u32,
    signature: Signature,
}

/// Shows that a key is that of a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter {
    /// The guest.
    pub guest: Guest,
    /// Its key.
    pub key: PublicKey,
    terms: Terms,
    accepted: Signature,
}

/// Shows that a node was invited to a closed network, and whose it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// Its owner, unless that is the founder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charter: Option<Charter>,
    /// The invitation with which it came.
    pub terms: Terms,
    /// The fingerprint of the network's key at the start of the chain.
    pub authority: u32,
    /// How often the node had replaced its key when it was admitted. The keys before that may have
    /// been stolen.
    #[serde(default)]
    pub rotations: usize,
    accepted: Signature,
}

/// Why a closed network does not listen to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// It shows no admission, or one of another network.
    #[error(
        "this network is closed, and the node has neither its secret nor an invitation to it: see \
         `gossip-cdn secret` and `gossip-cdn invite`"
    )]
    Uninvited,
    /// It comes too late.
    #[error("the invitation has expired: create a new one with `gossip-cdn invite`")]
    Ended,
    /// Others came before.
    #[error("the invitation has already been used: create a new one with `gossip-cdn invite`")]
    Used,
    /// Its owner has [`MAX_NODES_OF_GUEST`] already.
    #[error(
        "the node's owner already has {MAX_NODES_OF_GUEST} nodes, which is the limit for a guest \
         (an invited owner)"
    )]
    TooMany,
    /// It calls with a key that it has replaced.
    #[error(
        "the node's key was replaced with --new-key, so the node is running from an old copy of \
         its data folder"
    )]
    OldKey,
    /// It or its owner is out.
    #[error("the node was expelled from this network")]
    Expelled,
    /// The called node itself is out.
    #[error("the receiving node was expelled from its network and refuses all requests")]
    Outside,
}

impl Terms {
    /// Signs an invitation: for a new owner if there is a `guest`, otherwise for nodes of the owner
    /// of `by`.
    fn sign(
        by: &SecretKey,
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
            signature: by.sign(&unsigned.said(network, guest)),
            ..unsigned
        }
    }

    fn are_signed(&self, by: PublicKey, network: Network, guest: Option<&Guest>) -> bool {
        by.has_signed(&self.said(network, guest), self.signature)
    }

    fn said(&self, network: Network, guest: Option<&Guest>) -> Vec<u8> {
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

/// What an invitation signs of the keys that accept it: that of a guest, or all that a node has
/// had.
fn accepted(network: Network, keys: &[PublicKey]) -> Vec<u8> {
    [
        ACCEPTED,
        network.id.0.as_bytes(),
        &Vec::from_iter(keys.iter().flat_map(|key| key.0)),
    ]
    .concat()
}

/// The key of the owner with that charter; `None` if the charter is not of this network.
fn owner_key(charter: Option<&Charter>, network: Network) -> Option<PublicKey> {
    let Some(Charter {
        guest,
        key,
        terms,
        accepted: signature,
    }) = charter
    else {
        return Some(network.key);
    };
    (terms.are_signed(network.key, network, Some(guest))
        && terms
            .key
            .has_signed(&accepted(network, &[*key]), *signature))
    .then_some(*key)
}

impl Admission {
    /// The node's owner.
    pub fn owner(&self) -> OwnerId {
        self.charter
            .as_ref()
            .map_or(OwnerId::FOUNDER, |charter| charter.guest.id)
    }

    /// Whether it admits a node to that network. `keys` are all keys that the node has had, in
    /// their order.
    pub fn admits(&self, network: Network, keys: impl Iterator<Item = PublicKey>) -> bool {
        let keys = Vec::from_iter(keys);
        self.authority == network.key.fingerprint()
            && owner_key(self.charter.as_ref(), network)
                .is_some_and(|owner| self.terms.are_signed(owner, network, None))
            && keys.get(..=self.rotations).is_some_and(|keys| {
                self.terms
                    .key
                    .has_signed(&accepted(network, keys), self.accepted)
            })
    }

    /// Whether a newcomer may join now. `known` are the proofs of the members that have the same
    /// owner.
    pub fn joins(&self, now: WallTime, known: &[&Proof]) -> Result<(), NotAdmitted> {
        if known
            .iter()
            .any(|proof| proof.expelled() == Some(Scope::Owner))
        {
            return Err(NotAdmitted::Expelled);
        }
        match &self.charter {
            Some(charter) if known.is_empty() && now > charter.terms.until => {
                return Err(NotAdmitted::Ended);
            }
            Some(_)
                if !known.is_empty()
                    && known
                        .iter()
                        .all(|proof| proof.admission.charter != self.charter) =>
            {
                return Err(NotAdmitted::Used);
            }
            Some(_) | None => {}
        }
        let Terms {
            key, until, uses, ..
        } = self.terms;
        let before = || {
            known
                .iter()
                .filter(|proof| proof.admission.terms.key == key)
        };
        if uses == 0 {
            Ok(())
        } else if now > until || before().any(|proof| proof.expulsion.is_some()) {
            Err(NotAdmitted::Ended)
        } else if before().count() >= uses as usize {
            Err(NotAdmitted::Used)
        } else {
            Ok(())
        }
    }
}

/// The members whose invitation, or whose owner's, was used more often than it says: at two nodes
/// at once.
pub fn overbooked<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeSet<NodeId> {
    let mut used: BTreeMap<(PublicKey, u32), BTreeMap<PublicKey, Vec<NodeId>>> = BTreeMap::new();
    for member in members.filter(|member| !member.is_expelled()) {
        let own = member
            .proof
            .as_ref()
            .map(|proof| (proof.admission.terms, member.key));
        for (terms, by) in own
            .into_iter()
            .chain(member.charter().map(|charter| (charter.terms, charter.key)))
        {
            used.entry((terms.key, terms.uses))
                .or_default()
                .entry(by)
                .or_default()
                .push(member.id);
        }
    }
    used.retain(|(_, uses), by| *uses > 0 && by.len() > *uses as usize);
    used.into_values()
        .flat_map(BTreeMap::into_values)
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests;
