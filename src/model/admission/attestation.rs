//! A node's signature on a backup, which can be verified without any node.
//!
//! 1. In a closed network, an attestation has the whole chain of signatures from the network's key
//!    to the node's present key.
//! 2. Anybody can create a network, so a valid attestation only says who has signed. The reader
//!    must compare that [`Signer`] with a secret or a fingerprint that it already trusts.

use serde::{Deserialize, Serialize};

use super::{Admission, MAX_SUCCESSORS, Network, NetworkSecret, NodeCredentials, Successor};
use crate::ids::{ContentHash, NetworkId, NodeId, PublicKey};
use crate::owner::OwnerId;
use crate::signing::{SecretKey, Signature};

const ATTESTED: &[u8] = b"gossip-cdn: this node has made this backup";
const FINGERPRINT: &str = "gossip-cdn 2026 the signer of a backup";

/// A node's signature of a digest, with the node's admission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attestation {
    /// The node's first key, from which its id is made.
    first: PublicKey,
    /// `None` in an open network.
    chain: Option<Chain>,
    /// The signature by the node's present key.
    pub signature: Signature,
}

/// The certificates that lead from the key of a closed network to a node's present key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Chain {
    network: Network,
    admission: Admission,
    successors: Vec<Successor>,
}

/// Who has made a valid [`Attestation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signer {
    /// The node.
    pub node: NodeId,
    /// The node's network and owner; `None` in an open network.
    pub membership: Option<(NetworkId, OwnerId)>,
    /// The keys of the network and of the owner. An open node has its own key for both.
    keys: [PublicKey; 2],
}

impl Attestation {
    /// Signs `digest` with a node's present key. A node without a valid admission signs as a node
    /// of an open network does.
    pub fn sign(
        key: &SecretKey,
        credentials: Option<&NodeCredentials>,
        digest: ContentHash,
    ) -> Self {
        let credentials = credentials.filter(|credentials| credentials.is_admitted());
        let chain = credentials.map(|credentials| Chain {
            network: credentials.network,
            admission: credentials.admission.clone(),
            successors: credentials.successors.clone(),
        });
        Self {
            first: credentials.map_or(key.public(), |credentials| credentials.first),
            signature: key.sign(&signed_bytes(chain.as_ref(), digest)),
            chain,
        }
    }

    /// Returns who has signed `digest`, or `None` if any signature is invalid.
    pub fn verify(&self, digest: ContentHash) -> Option<Signer> {
        let present_key = match &self.chain {
            Some(chain) => chain.present_key(self.first)?,
            None => self.first,
        };
        let message = signed_bytes(self.chain.as_ref(), digest);
        present_key
            .has_signed(&message, self.signature)
            .then(|| self.claimed_signer())
    }

    /// Returns the signer that this attestation names, without checking any signature.
    fn claimed_signer(&self) -> Signer {
        let node = NodeId::from_public_key(&self.first.0);
        let Some(chain) = &self.chain else {
            // In an open network, the node's key stands for both the network's and the owner's.
            return Signer {
                node,
                membership: None,
                keys: [self.first; 2],
            };
        };
        let owner_key = match &chain.admission.charter {
            Some(charter) => charter.key,
            // Only a guest has a charter. The founder's key is the network's.
            None => chain.network.key,
        };
        Signer {
            node,
            membership: Some((chain.network.id, chain.admission.owner())),
            keys: [chain.network.key, owner_key],
        }
    }
}

impl Chain {
    /// Returns the present key of the node whose first key was `first`. Returns `None` unless each
    /// successor follows from the key before it, and the admission holds for these keys.
    fn present_key(&self, first: PublicKey) -> Option<PublicKey> {
        if self.successors.len() > MAX_SUCCESSORS {
            return None;
        }
        let mut keys = vec![first];
        let mut present = first;
        for successor in &self.successors {
            if !successor.follows(present, self.network) {
                return None;
            }
            present = successor.key;
            keys.push(present);
        }
        self.admission
            .admits(self.network, keys.into_iter())
            .then_some(present)
    }
}

impl Signer {
    /// Returns 32 hexadecimal digits that all nodes of one owner share until the network's secret
    /// is replaced. In an open network, each node has its own.
    pub fn fingerprint(&self) -> String {
        let mut hasher = blake3::Hasher::new_derive_key(FINGERPRINT);
        for key in self.keys {
            hasher.update(&key.0);
        }
        if let Some((network, owner)) = self.membership {
            hasher.update(network.0.as_bytes());
            hasher.update(&owner.0.to_be_bytes());
        }
        let hash = ContentHash(hasher.finalize().into());
        format!("{:032x}", u128::from_be_bytes(hash.tag()))
    }

    /// Returns whether the signer is a node of the owner who has `secret`.
    pub fn belongs_to(&self, secret: &NetworkSecret) -> bool {
        self.keys == [secret.network_key(), secret.key().public()]
    }
}

/// Returns the bytes that the signature of an attestation covers.
fn signed_bytes(chain: Option<&Chain>, digest: ContentHash) -> Vec<u8> {
    let mut bytes = [ATTESTED, &digest.0].concat();
    if let Some(chain) = chain {
        bytes.extend(chain.network.id.0.as_bytes());
        bytes.extend(chain.network.key.0);
        bytes.extend(chain.admission.terms.key.0);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::admission::{Enrolment, OwnerKey};
    use crate::owner::Guest;
    use crate::time::WallTime;

    const DIGEST: ContentHash = ContentHash([7; 32]);

    fn founder(seed: u8) -> OwnerKey {
        OwnerKey::of_founder([seed; 32], NetworkId(Uuid::nil()))
    }

    fn node(enrolment: Enrolment, seed: u8) -> (SecretKey, NodeCredentials) {
        let key = SecretKey::from([seed; 32]);
        let credentials = enrolment.node_credentials(&key).unwrap();
        (key, credentials)
    }

    fn signer(key: &SecretKey, credentials: &NodeCredentials) -> Signer {
        Attestation::sign(key, Some(credentials), DIGEST)
            .verify(DIGEST)
            .unwrap()
    }

    #[test]
    fn the_nodes_of_one_owner_share_a_fingerprint_even_after_a_new_key() {
        let (key, credentials) = node(Enrolment::Found(founder(1)), 10);
        let first = signer(&key, &credentials);
        let invitation = founder(1).invite([2; 32], WallTime(1), 1, Vec::new());
        let (old, credentials) = node(Enrolment::Invited(invitation), 11);
        let new = SecretKey::from([12; 32]);
        let second = signer(&new, &credentials.rotated(&old, new.public()).unwrap());
        assert_eq!(first.fingerprint(), second.fingerprint());
        assert!(second.belongs_to(&founder(1).secret()));
    }

    #[test]
    fn neither_a_guest_nor_a_network_with_the_same_id_signs_for_the_founder() {
        let (key, credentials) = node(Enrolment::Found(founder(1)), 10);
        let genuine = signer(&key, &credentials);
        let guest = Guest {
            id: OwnerId(5),
            name: "ada".to_owned(),
        };
        let invitation = founder(1).invite_guest([2; 32], WallTime(1), guest, Vec::new());
        for enrolment in [
            Enrolment::Invited(invitation.unwrap()),
            Enrolment::Found(founder(3)),
        ] {
            let (key, credentials) = node(enrolment, 11);
            let other = signer(&key, &credentials);
            assert!(other.belongs_to(&credentials.owner_key().unwrap().secret()));
            assert!(!other.belongs_to(&founder(1).secret()));
            assert_ne!(other.fingerprint(), genuine.fingerprint());
        }
    }

    #[test]
    fn an_attestation_fits_no_other_digest_and_its_admission_no_other_key() {
        let (key, credentials) = node(Enrolment::Found(founder(1)), 10);
        let genuine = Attestation::sign(&key, Some(&credentials), DIGEST);
        assert_eq!(genuine.verify(ContentHash([8; 32])), None);

        let forger = SecretKey::from([66; 32]);
        let mut forged = Attestation::sign(&forger, Some(&credentials), DIGEST);
        assert_eq!(forged.verify(DIGEST), None);
        forged.first = forger.public();
        assert_eq!(forged.verify(DIGEST), None);
        let usurped = credentials.rotated(&forger, forger.public());
        let forged = Attestation::sign(&forger, usurped.as_ref(), DIGEST);
        assert_eq!(forged.verify(DIGEST), None);
    }
}
