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

/// The certificates and signatures with which a claim proves that its member belongs to a closed
/// network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The member's admission.
    pub admission: Admission,
    /// The keys that have replaced the member's first key, oldest first; at most
    /// [`MAX_SUCCESSORS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub successors: Vec<Successor>,
    /// The members that relay calls to this member; at most
    /// [`MAX_RELAYS`](crate::member::MAX_RELAYS).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub relays: Vec<NodeId>,
    /// The name that the operator has given the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The signature of the claim, made with the member's present key.
    pub signature: Signature,
    /// A second admission and signature, for the nodes that trust another key of the network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alternate: Option<Box<Alternate>>,
    /// Present if the member was expelled.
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

/// A signed statement that a node was expelled from a closed network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expulsion {
    /// Whether one node is expelled, or its owner with all nodes.
    pub scope: Scope,
    signature: Signature,
}

impl Successor {
    /// Certifies `key` as the successor of the key `old`.
    pub(super) fn sign(old: &SecretKey, network: Network, key: PublicKey) -> Self {
        let signature = old.sign(&succession_bytes(network, key));
        Self { key, signature }
    }

    /// Returns whether the key `old` has signed this successor.
    pub(super) fn follows(&self, old: PublicKey, network: Network) -> bool {
        old.has_signed(&succession_bytes(network, self.key), self.signature)
    }
}

impl Expulsion {
    pub(super) fn sign(
        signer: &SecretKey,
        network: Network,
        member: &Member,
        scope: Scope,
    ) -> Self {
        let signature = signer.sign(&expulsion_bytes(network, member, scope));
        Self { scope, signature }
    }

    /// Returns whether this expulsion of `member` is signed by a key that may expel the member.
    pub fn holds(&self, network: Network, member: &Member) -> bool {
        let message = expulsion_bytes(network, member, self.scope);
        let is_signed_by = |key: PublicKey| key.has_signed(&message, self.signature);
        // Only the nodes of a guest have a charter. The guest's key may expel them one by one.
        match (self.scope, member.charter()) {
            (Scope::Node, Some(charter)) => is_signed_by(network.key) || is_signed_by(charter.key),
            (Scope::Node, None) | (Scope::Owner, Some(_)) => is_signed_by(network.key),
            // The founder cannot be expelled.
            (Scope::Owner, None) => false,
        }
    }
}

impl Proof {
    /// Returns the scope of the member's expulsion, if it was expelled.
    pub fn expelled(&self) -> Option<Scope> {
        self.expulsion.map(|expulsion| expulsion.scope)
    }

    /// Returns whether this proof is consistent with an `earlier` proof for the same node: a node
    /// keeps its owner, and never goes back to an earlier key.
    fn may_follow(&self, earlier: &Self) -> bool {
        let keeps_owner = self.admission.owner() == earlier.admission.owner();
        let keeps_keys = self.successors.starts_with(&earlier.successors);
        // A proof with an expulsion may name earlier keys. Otherwise a node could escape its
        // expulsion by taking a new key.
        keeps_owner && (keeps_keys || self.expulsion.is_some())
    }
}

impl Credentials {
    /// Signs this node's claim about itself, without relays.
    pub fn sign_claim(&self, claim: Member) -> Member {
        self.sign_claim_with(claim, Vec::new())
    }

    /// Signs this node's claim about itself, including its `relays`.
    pub fn sign_claim_with(&self, claim: Member, relays: Vec<NodeId>) -> Member {
        let name = self.name.as_deref();
        let sign = |network: Network, admission: &Admission| {
            self.key
                .sign(&claim_bytes(network, &claim, admission, &relays, name))
        };

        // While the network's key is being replaced, some nodes trust only the old key.
        let mut alternate = None;
        if let Some((old_network, old_admission)) = &self.node.former {
            alternate = Some(Box::new(Alternate {
                admission: old_admission.clone(),
                signature: sign(*old_network, old_admission),
            }));
        }

        let proof = Proof {
            admission: self.node.admission.clone(),
            successors: self.node.successors.clone(),
            name: self.name.clone(),
            signature: sign(self.node.network, &self.node.admission),
            alternate,
            expulsion: None,
            relays,
        };
        Member {
            proof: Some(Box::new(proof)),
            ..claim
        }
    }

    /// Signs a version of `blob` that this node writes. The writer of an ordered version is the
    /// log, so this node also names itself in such a version, as the leader.
    pub fn sign_version(&self, blob: BlobId, version: &mut Version) {
        version.leader = if version.writer.is_log() {
            Some(NodeId::from_public_key(&self.node.first.0))
        } else {
            None
        };
        // The digest includes the signature field, so that must be empty first.
        version.signature = None;
        let digest = version_digest(self.node.network, blob, version);
        version.signature = Some(Box::new(self.key.sign(&digest)));
    }
}

impl Version {
    /// Returns the node that must have signed this version: its writer, or the leader if the write
    /// was ordered.
    pub fn signer(&self) -> Option<NodeId> {
        if self.writer.is_log() {
            self.leader
        } else {
            Some(self.writer)
        }
    }
}

impl Member {
    /// Returns the fingerprint of the network's key that has admitted this member; `None` in an
    /// open network.
    pub fn authority(&self) -> Option<u32> {
        self.proof.as_ref().map(|proof| proof.admission.authority)
    }

    /// Prepares this claim for verification by the key of `network`.
    ///
    /// While the network's key is being replaced, a claim carries two admissions, one by each key.
    /// If only the alternate one is from the key of `network`, this makes it the main one.
    #[must_use]
    pub fn facing(mut self, network: Network) -> Self {
        let trusted_authority = network.key.fingerprint();
        if let Some(proof) = self.proof.as_deref_mut()
            && let Some(alternate) = &mut proof.alternate
            && proof.admission.authority != trusted_authority
            && alternate.admission.authority == trusted_authority
        {
            std::mem::swap(&mut proof.admission, &mut alternate.admission);
            std::mem::swap(&mut proof.signature, &mut alternate.signature);
        }
        self
    }

    /// Returns the keys that this member has had since its admission. Only these keys may sign
    /// links and versions.
    pub fn admitted_keys(&self) -> impl Iterator<Item = PublicKey> {
        let keys_before_admission = match &self.proof {
            Some(proof) => proof.admission.rotations,
            None => 0,
        };
        self.keys().skip(keys_before_admission)
    }

    /// Returns a copy of this claim without its expulsion.
    pub fn without_expulsion(&self) -> Self {
        let mut claim = self.clone();
        if let Some(proof) = &mut claim.proof {
            proof.expulsion = None;
        }
        claim
    }

    /// Returns whether all signatures of this claim are valid, and the claim is consistent with
    /// `held`, the verified claim that the caller already has about the same node.
    ///
    /// Signatures that `held` has too are not verified again.
    pub fn is_proven(&self, network: Network, held: Option<&Self>) -> bool {
        let Some(proof) = self.proof.as_deref() else {
            return false;
        };
        if proof.successors.len() > MAX_SUCCESSORS {
            return false;
        }

        let mut has_same_keys = false;
        let mut is_same_claim = false;
        if let Some(held) = held
            && let Some(held_proof) = held.proof.as_deref()
        {
            if !proof.may_follow(held_proof) {
                return false;
            }
            has_same_keys = held_proof.admission == proof.admission
                && held_proof.successors == proof.successors;
            is_same_claim = has_same_keys
                && held.incarnation == self.incarnation
                && held.address == self.address
                && held_proof.signature == proof.signature
                && held_proof.relays == proof.relays
                && held_proof.name == proof.name;
        }

        if !has_same_keys && !self.has_valid_keys(network, proof) {
            return false;
        }
        if !is_same_claim && !self.has_valid_signature(network, proof) {
            return false;
        }
        proof
            .expulsion
            .is_none_or(|expulsion| expulsion.holds(network, self))
    }

    /// Returns whether `proof` admits this member to `network`, and each of the member's keys has
    /// signed the next one.
    fn has_valid_keys(&self, network: Network, proof: &Proof) -> bool {
        if !proof.admission.admits(network, self.keys()) {
            return false;
        }
        let mut rotations = self.keys().zip(&proof.successors);
        rotations.all(|(old_key, successor)| successor.follows(old_key, network))
    }

    /// Returns whether this member's present key has signed this claim.
    fn has_valid_signature(&self, network: Network, proof: &Proof) -> bool {
        let name = proof.name.as_deref();
        let message = claim_bytes(network, self, &proof.admission, &proof.relays, name);
        self.present_key().has_signed(&message, proof.signature)
    }

    /// Returns whether this member has signed `version` of `blob`, with any key since its
    /// admission.
    pub fn has_written(&self, network: Network, blob: BlobId, version: &Version) -> bool {
        if version.signer() != Some(self.id) {
            return false;
        }
        let mut unsigned = version.clone();
        let Some(signature) = unsigned.signature.take() else {
            return false;
        };
        let digest = version_digest(network, blob, &unsigned);
        self.admitted_keys()
            .any(|key| key.has_signed(&digest, *signature))
    }
}

/// Returns the bytes that a node's old key signs to certify `new_key`.
fn succession_bytes(network: Network, new_key: PublicKey) -> Vec<u8> {
    [SUCCEEDED, network.id.0.as_bytes(), &new_key.0].concat()
}

/// Returns the bytes that the signature of a claim covers.
fn claim_bytes(
    network: Network,
    claim: &Member,
    admission: &Admission,
    relays: &[NodeId],
    name: Option<&str>,
) -> Vec<u8> {
    let owner_key = match &admission.charter {
        Some(charter) => charter.key,
        None => network.key,
    };
    let name_hash = ContentHash::of(name.unwrap_or_default().as_bytes());

    // Line feeds can separate the relays, because no address contains one.
    let mut address_and_relays = claim.address.clone();
    for relay in relays {
        address_and_relays.push_str(&format!("\n{relay}"));
    }

    [
        CLAIMED,
        network.id.0.as_bytes(),
        &claim.key.0,
        &admission.owner().0.to_be_bytes(),
        &owner_key.0,
        &admission.terms.key.0,
        &claim.incarnation.to_be_bytes(),
        &name_hash.0,
        address_and_relays.as_bytes(),
    ]
    .concat()
}

/// Returns the bytes that the signature of an expulsion covers.
fn expulsion_bytes(network: Network, member: &Member, scope: Scope) -> Vec<u8> {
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

/// Returns the digest that the signature of a version covers.
fn version_digest(network: Network, blob: BlobId, version: &Version) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(WRITTEN);
    hasher
        .update(network.id.0.as_bytes())
        .update(blob.0.as_bytes());
    crate::item::hash_version(&mut hasher, version);
    // `hash_version` leaves out the SHA-256, but the signature must cover it too.
    if let Some(sha256) = version.content.payload().and_then(|payload| payload.sha256) {
        hasher.update(&sha256.0);
    }
    hasher.finalize().into()
}
