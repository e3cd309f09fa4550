//! Signs and verifies what a node publishes in a closed network: its membership entries (claims) and the blob versions
//! that it writes.
//!
//! 1. A node signs its address, its relays and its incarnation number together with its admission (its certificate
//!    chain), so no other node can forge any of them. The state in a claim (alive, suspect, dead) is the opinion of
//!    other nodes and is not signed.
//! 2. When a node rotates its key, the old key signs the new key. The node id is derived from the first key, and does
//!    not change.
//! 3. A node signs each of its versions together with the blob's GUID, so a version cannot be replayed for another
//!    blob. The coordinator signs the versions of ordered writes in the same way, and names itself in them.

use serde::{Deserialize, Serialize};

use super::{Admission, Credentials};
use crate::ids::{BlobId, NodeId, PublicKey};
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
    /// Its present key's signature of the claim.
    pub signature: Signature,
    /// Shows that it is out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expulsion: Option<Expulsion>,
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
    pub(super) fn sign(old: &SecretKey, network: PublicKey, key: PublicKey) -> Self {
        Self { key, signature: old.sign(&[SUCCEEDED, &network.0, &key.0].concat()) }
    }

    fn follows(&self, old: PublicKey, network: PublicKey) -> bool {
        old.has_signed(&[SUCCEEDED, &network.0, &self.key.0].concat(), self.signature)
    }
}

impl Expulsion {
    pub(super) fn sign(by: &SecretKey, network: PublicKey, member: &Member, scope: Scope) -> Self {
        Self { scope, signature: by.sign(&expelled(network, member, scope)) }
    }

    /// Whether a key that may expel this member has done so.
    pub fn holds(&self, network: PublicKey, member: &Member) -> bool {
        let is_by = |key: PublicKey| key.has_signed(&expelled(network, member, self.scope), self.signature);
        match self.scope {
            Scope::Node => is_by(network) || member.charter().is_some_and(|charter| is_by(charter.key)),
            Scope::Owner => member.charter().is_some() && is_by(network),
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
        let (admission, successors) = (self.node.admission.clone(), self.node.successors.clone());
        let signature = self.key.sign(&claimed(self.node.network, &claim, &admission, &relays));
        Member { proof: Some(Box::new(Proof { admission, successors, relays, signature, expulsion: None })), ..claim }
    }

    /// Signs a version that this node writes.
    pub fn sign_version(&self, blob: BlobId, version: &mut Version) {
        version.coordinator = version.writer.is_log().then(|| NodeId::from_public_key(&self.node.first.0));
        version.signature = None;
        version.signature = Some(Box::new(self.key.sign(&written(self.node.network, blob, version))));
    }
}

impl Version {
    /// The node whose signature it should have: its writer, or the coordinator that made it for a log.
    pub fn signer(&self) -> Option<NodeId> {
        if self.writer.is_log() { self.coordinator } else { Some(self.writer) }
    }
}

impl Member {
    /// Whether all signatures of this claim hold, and it fits the claim `held` about the same node: a node keeps its
    /// owner, and never goes back to an earlier key. Signatures that `held` has too are not checked again.
    pub fn is_proven(&self, network: PublicKey, held: Option<&Self>) -> bool {
        let Some(Proof { admission, successors, relays, signature, expulsion }) = self.proof.as_deref() else { return false };
        let known = held.and_then(|held| held.proof.as_deref());
        // A node cannot escape its expulsion by taking a new key.
        let fits = |known: &Proof| {
            known.admission.owner() == admission.owner() && (expulsion.is_some() || successors.starts_with(&known.successors))
        };
        if successors.len() > MAX_SUCCESSORS || !known.is_none_or(fits) {
            return false;
        }
        let same_keys = known.is_some_and(|known| known.admission == *admission && known.successors == *successors);
        let same_generation = held.is_some_and(|held| held.incarnation == self.incarnation && held.address == self.address);
        let same_claim =
            same_keys && same_generation && known.is_some_and(|known| known.signature == *signature && known.relays == *relays);
        let keys_hold = || admission.admits(network, self.key) && self.keys().zip(successors).all(|(old, new)| new.follows(old, network));
        (same_keys || keys_hold())
            && (same_claim || self.present_key().has_signed(&claimed(network, self, admission, relays), *signature))
            && expulsion.is_none_or(|expulsion| expulsion.holds(network, self))
    }

    /// Whether this member has signed that version of that blob, with any of its keys.
    pub fn has_written(&self, network: PublicKey, blob: BlobId, version: &Version) -> bool {
        let mut unsigned = version.clone();
        let Some(signature) = unsigned.signature.take() else { return false };
        let said = written(network, blob, &unsigned);
        version.signer() == Some(self.id) && self.keys().rev().any(|key| key.has_signed(&said, *signature))
    }
}

fn claimed(network: PublicKey, claim: &Member, admission: &Admission, relays: &[NodeId]) -> Vec<u8> {
    let (owner, incarnation) = (admission.owner().0.to_be_bytes(), claim.incarnation.to_be_bytes());
    let owner_key = admission.charter.as_ref().map_or(network, |charter| charter.key);
    // No address contains a line feed.
    let route: String = std::iter::once(claim.address.clone()).chain(relays.iter().map(|relay| format!("\n{relay}"))).collect();
    [CLAIMED, &network.0, &claim.key.0, &owner, &owner_key.0, &admission.terms.key.0, &incarnation, route.as_bytes()].concat()
}

fn expelled(network: PublicKey, member: &Member, scope: Scope) -> Vec<u8> {
    match scope {
        Scope::Node => [NODE_EXPELLED, &network.0, &member.key.0].concat(),
        Scope::Owner => [OWNER_EXPELLED, &network.0, &member.owner().0.to_be_bytes()].concat(),
    }
}

fn written(network: PublicKey, blob: BlobId, version: &Version) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(WRITTEN);
    hasher.update(&network.0).update(blob.0.as_bytes());
    crate::item::hash_version(&mut hasher, version);
    if let Some(payload) = version.content.payload() {
        hasher.update(&payload.sha256.0);
    }
    hasher.finalize().into()
}
