//! Signs and verifies what a node publishes in a closed network: its membership entries (claims)
//! and the blob versions that it writes.
//!
//! 1. A node signs its address, its name, its relays and its incarnation number together with its
//!    admission (its certificate chain), so no other node can forge any of them. The state in a
//!    claim (alive, suspect, dead) is the opinion of other nodes and is not signed.
//! 2. When a node rotates its key, the old key signs the new key. The node id is derived from the
//!    first key, and does not change.
//! 3. A node signs each of its versions together with the blob's GUID, so a version cannot be
//!    replayed for another blob. The leader signs the versions of ordered writes in the same
//!    way, and names itself in them.
//! 4. While the network's key is being replaced, a claim has one signed admission for each of the
//!    two keys. A node puts the one that it can verify first ([`Member::facing`]), and believes
//!    nothing of the other.

use serde::{Deserialize, Serialize};

use super::{Admission, Credentials, Network};
use crate::ids::{BlobId, ContentHash, NodeId, PublicKey};
use crate::member::Member;
use crate::signing::{SecretKey, Signature};
use crate::version::Version;

/// How often a node may replace its key. Every claim about it carries all its keys.
pub const MAX_SUCCESSORS: usize = 16;
const CLAIMED: &[u8] = b"gossip-cdn: this node is at this address in this life";
const SUCCEEDED: &[u8] = b"gossip-cdn: this key replaces the one that signs";
const NODE_EXPELLED: &[u8] = b"gossip-cdn: this node is expelled from the network";
const OWNER_EXPELLED: &[u8] = b"gossip-cdn: this owner is expelled from the network";
const WRITTEN: &str = "gossip-cdn 2026 this node wrote this version";

/// What a claim shows of a member's place in a closed network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// How it came.
    pub admission: Admission,
    /// The keys that have replaced its first one, in their order; at most [`MAX_SUCCESSORS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub successors: Vec<Successor>,
    /// The members that relay calls to it; at most [`MAX_RELAYS`](crate::member::MAX_RELAYS).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub relays: Vec<NodeId>,
    /// The name that the operator has given it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its present key's signature of the claim.
    pub signature: Signature,
    /// The same claim for the nodes that trust another key of the network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternate: Option<Box<Alternate>>,
    /// Shows that it is out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expulsion: Option<Expulsion>,
}

/// An admission by another key of the network, and the signature of the claim with that admission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alternate {
    pub(crate) admission: Admission,
    signature: Signature,
}

/// A key of a node, signed by the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    /// The new key.
    pub key: PublicKey,
    signature: Signature,
}

/// How far an expulsion reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// One node. Its owner or the founder signs this.
    Node,
    /// A guest with all its nodes, also later ones. The founder signs this.
    Owner,
}

/// Shows that a node was expelled from a closed network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expulsion {
    /// How far it reaches.
    pub scope: Scope,
    signature: Signature,
}

impl Successor {
    pub(super) fn sign(old: &SecretKey, network: Network, key: PublicKey) -> Self {
        Self {
            key,
            signature: old.sign(&[SUCCEEDED, network.id.0.as_bytes(), &key.0].concat()),
        }
    }

    fn follows(&self, old: PublicKey, network: Network) -> bool {
        old.has_signed(
            &[SUCCEEDED, network.id.0.as_bytes(), &self.key.0].concat(),
            self.signature,
        )
    }
}

impl Expulsion {
    pub(super) fn sign(by: &SecretKey, network: Network, member: &Member, scope: Scope) -> Self {
        Self {
            scope,
            signature: by.sign(&expelled(network, member, scope)),
        }
    }

    /// Whether a key that may expel this member has done so.
    pub fn holds(&self, network: Network, member: &Member) -> bool {
        let is_by =
            |key: PublicKey| key.has_signed(&expelled(network, member, self.scope), self.signature);
        match self.scope {
            Scope::Node => {
                is_by(network.key) || member.charter().is_some_and(|charter| is_by(charter.key))
            }
            Scope::Owner => member.charter().is_some() && is_by(network.key),
        }
    }
}

impl Proof {
    /// How far its expulsion reaches, if it has one.
    pub fn expelled(&self) -> Option<Scope> {
        self.expulsion.map(|expulsion| expulsion.scope)
    }
}

impl Credentials {
    /// Signs this node's claim about itself, without relays.
    pub fn sign_claim(&self, claim: Member) -> Member {
        self.sign_claim_with(claim, Vec::new())
    }

    /// Signs this node's claim about itself, with these relays.
    pub fn sign_claim_with(&self, claim: Member, relays: Vec<NodeId>) -> Member {
        let sign = |network, admission: &Admission| {
            self.key.sign(&claimed(
                network,
                &claim,
                admission,
                &relays,
                self.name.as_deref(),
            ))
        };
        let alternate = |(network, admission): (Network, Admission)| {
            Box::new(Alternate {
                signature: sign(network, &admission),
                admission,
            })
        };
        let proof = Proof {
            admission: self.node.admission.clone(),
            successors: self.node.successors.clone(),
            name: self.name.clone(),
            signature: sign(self.node.network, &self.node.admission),
            alternate: self.node.former.clone().map(alternate),
            expulsion: None,
            relays,
        };
        Member {
            proof: Some(Box::new(proof)),
            ..claim
        }
    }

    /// Signs a version that this node writes.
    pub fn sign_version(&self, blob: BlobId, version: &mut Version) {
        version.leader = version
            .writer
            .is_log()
            .then(|| NodeId::from_public_key(&self.node.first.0));
        version.signature = None;
        version.signature = Some(Box::new(self.key.sign(&written(
            self.node.network,
            blob,
            version,
        ))));
    }
}

impl Version {
    /// The node whose signature it should have: its writer, or the leader that made it for a
    /// log.
    pub fn signer(&self) -> Option<NodeId> {
        if self.writer.is_log() {
            self.leader
        } else {
            Some(self.writer)
        }
    }
}

impl Member {
    /// The fingerprint of the network's key that has admitted it; `None` in an open network.
    pub fn authority(&self) -> Option<u32> {
        self.proof.as_ref().map(|proof| proof.admission.authority)
    }

    /// The same claim, with its admission by that network's key first, if it has one.
    #[must_use]
    pub fn facing(mut self, network: Network) -> Self {
        if let Some(Proof {
            admission,
            signature,
            alternate: Some(alternate),
            ..
        }) = self.proof.as_deref_mut()
            && admission.authority != network.key.fingerprint()
            && alternate.admission.authority == network.key.fingerprint()
        {
            std::mem::swap(admission, &mut alternate.admission);
            std::mem::swap(signature, &mut alternate.signature);
        }
        self
    }

    /// The keys that it has had since it was admitted. Only their signatures of links and versions
    /// count.
    pub fn admitted_keys(&self) -> impl Iterator<Item = PublicKey> {
        self.keys().skip(
            self.proof
                .as_ref()
                .map_or(0, |proof| proof.admission.rotations),
        )
    }

    /// The same claim without its expulsion.
    pub fn unexpelled(&self) -> Self {
        Self {
            proof: self.proof.clone().map(|proof| {
                Box::new(Proof {
                    expulsion: None,
                    ..*proof
                })
            }),
            ..self.clone()
        }
    }

    /// Whether all signatures of this claim hold, and it fits the claim `held` about the same node:
    /// a node keeps its owner, and never goes back to an earlier key. Signatures that `held` has
    /// too are not checked again.
    pub fn is_proven(&self, network: Network, held: Option<&Self>) -> bool {
        let Some(Proof {
            admission,
            successors,
            relays,
            name,
            signature,
            expulsion,
            ..
        }) = self.proof.as_deref()
        else {
            return false;
        };
        let known = held.and_then(|held| held.proof.as_deref());
        // A node cannot escape its expulsion by taking a new key.
        let fits = |known: &Proof| {
            known.admission.owner() == admission.owner()
                && (expulsion.is_some() || successors.starts_with(&known.successors))
        };
        if successors.len() > MAX_SUCCESSORS || !known.is_none_or(fits) {
            return false;
        }
        let same_keys = known
            .is_some_and(|known| known.admission == *admission && known.successors == *successors);
        let same_generation = held.is_some_and(|held| {
            held.incarnation == self.incarnation && held.address == self.address
        });
        let same_claim = same_keys
            && same_generation
            && known.is_some_and(|known| {
                known.signature == *signature && known.relays == *relays && known.name == *name
            });
        let keys_hold = || {
            admission.admits(network, self.keys())
                && self
                    .keys()
                    .zip(successors)
                    .all(|(old, new)| new.follows(old, network))
        };
        (same_keys || keys_hold())
            && (same_claim
                || self.present_key().has_signed(
                    &claimed(network, self, admission, relays, name.as_deref()),
                    *signature,
                ))
            && expulsion.is_none_or(|expulsion| expulsion.holds(network, self))
    }

    /// Whether this member has signed that version of that blob, with any key since its admission.
    pub fn has_written(&self, network: Network, blob: BlobId, version: &Version) -> bool {
        let mut unsigned = version.clone();
        let Some(signature) = unsigned.signature.take() else {
            return false;
        };
        let said = written(network, blob, &unsigned);
        version.signer() == Some(self.id)
            && self
                .admitted_keys()
                .any(|key| key.has_signed(&said, *signature))
    }
}

fn claimed(
    network: Network,
    claim: &Member,
    admission: &Admission,
    relays: &[NodeId],
    name: Option<&str>,
) -> Vec<u8> {
    let owner = admission.owner().0.to_be_bytes();
    let incarnation = claim.incarnation.to_be_bytes();
    let owner_key = admission
        .charter
        .as_ref()
        .map_or(network.key, |charter| charter.key);
    let name = ContentHash::of(name.unwrap_or_default().as_bytes());
    // No address contains a line feed.
    let route: String = std::iter::once(claim.address.clone())
        .chain(relays.iter().map(|relay| format!("\n{relay}")))
        .collect();
    [
        CLAIMED,
        network.id.0.as_bytes(),
        &claim.key.0,
        &owner,
        &owner_key.0,
        &admission.terms.key.0,
        &incarnation,
        &name.0,
        route.as_bytes(),
    ]
    .concat()
}

fn expelled(network: Network, member: &Member, scope: Scope) -> Vec<u8> {
    match scope {
        Scope::Node => [NODE_EXPELLED, network.id.0.as_bytes(), &member.key.0].concat(),
        Scope::Owner => [
            OWNER_EXPELLED,
            network.id.0.as_bytes(),
            &member.owner().0.to_be_bytes(),
        ]
        .concat(),
    }
}

fn written(network: Network, blob: BlobId, version: &Version) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(WRITTEN);
    hasher
        .update(network.id.0.as_bytes())
        .update(blob.0.as_bytes());
    crate::item::hash_version(&mut hasher, version);
    if let Some(sha256) = version.content.payload().and_then(|payload| payload.sha256) {
        hasher.update(&sha256.0);
    }
    hasher.finalize().into()
}
