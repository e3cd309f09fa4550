//! The greeting: a node asks a peer from its configuration whether that belongs to a network, and
//! to which.
//!
//! This is the only call that works without a common network. Both ends know the network's key from
//! their secret or their invitation.
//!
//! 1. The caller proves that it has the secret by signing its TLS key, or shows its claim as a
//!    member.
//! 2. The answer is signed with a number that the caller has drawn, so it cannot be replayed. A
//!    member signs with its own key, and any other node with the secret.
//!
//! [`crate::peers::Greeter`] makes the call, and [`crate::gossip`] answers it.

use gossip_cdn_protocol::model::admission::founding::Newcomer;
use gossip_cdn_protocol::model::admission::{Network, NetworkSecret};
use gossip_cdn_protocol::model::signing::{SecretKey, Signature};
use gossip_cdn_protocol::{ContentHash, Member, NetworkId, Node, NodeId, PublicKey};
use gossip_cdn_store::Store;
use serde::{Deserialize, Serialize};

/// The name of the route under `/gossip/`.
pub const ROUTE: &str = "greeting";
const HAS_SECRET: &[u8] = b"gossip-cdn: the node with this TLS key has the secret";
const ANSWERED: &[u8] = b"gossip-cdn: this answers the greeting with this number";

/// The request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) nonce: ContentHash,
    pub(crate) credential: Credential,
    /// Whether the caller asks for the [`Health`] of the network.
    #[serde(default)]
    pub(crate) wants_health: bool,
}

/// How a caller shows that it belongs here.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Credential {
    /// It has the secret, and no network.
    Secret(Signature),
    /// It is a member.
    Member(Box<Presence>),
}

/// A member of a network.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Presence {
    /// The network.
    pub network: NetworkId,
    /// Its claim about itself.
    pub claim: Member,
}

/// Whether a network can do without the data of the caller.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Health {
    /// Whether a majority of the voters has just answered.
    pub has_majority: bool,
    /// Whether the network keeps more than one copy of each file.
    pub has_spare_copies: bool,
}

/// The answer.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// The node has no network.
    Newcomer(Newcomer),
    /// It is a member.
    Member(Box<Presence>, Option<Health>),
    /// It has stopped, because the same secret has an older network than its own.
    Stopped {
        /// Its own network.
        network: NetworkId,
        /// The older one.
        older: NetworkId,
    },
}

/// A [`Standing`] as JSON, with the signature of exactly these bytes.
#[derive(Serialize, Deserialize)]
pub(crate) struct SignedStanding {
    json: String,
    signature: Signature,
}

impl Credential {
    /// That of the node with this id, which has not replaced its key.
    pub fn of_secret(secret: &NetworkSecret, node: NodeId) -> Self {
        Self::Secret(secret.key().sign(&[HAS_SECRET, node.0.as_bytes()].concat()))
    }

    /// Whether it holds for the caller with that TLS key, under that key of the network.
    pub(crate) fn holds(&self, caller: NodeId, key: PublicKey) -> bool {
        match self {
            Self::Secret(signature) => {
                key.has_signed(&[HAS_SECRET, caller.0.as_bytes()].concat(), *signature)
            }
            Self::Member(presence) => {
                presence.claim.key_id() == caller && presence.proven(key).is_some()
            }
        }
    }
}

impl Presence {
    /// That of a running node; `None` in an open network.
    pub fn of(node: &Node<Store>) -> Option<Self> {
        Some(Self {
            network: node.network()?.id,
            claim: node.membership().me().clone(),
        })
    }

    /// The claim, if that key has admitted the member.
    pub fn proven(&self, key: PublicKey) -> Option<Member> {
        let network = Network {
            id: self.network,
            key,
        };
        Some(self.claim.clone().facing(network)).filter(|claim| claim.is_proven(network, None))
    }

    /// Whether it shows that the secret of `ours` has founded a network before. Only the founder's
    /// nodes are believed.
    pub fn is_older_than(&self, ours: Network) -> bool {
        self.network < ours.id
            && self
                .proven(ours.key)
                .is_some_and(|claim| claim.charter().is_none())
    }
}

impl SignedStanding {
    pub(crate) fn new(
        standing: &Standing,
        nonce: ContentHash,
        key: &SecretKey,
    ) -> serde_json::Result<Self> {
        let json = serde_json::to_string(standing)?;
        Ok(Self {
            signature: key.sign(&[ANSWERED, &nonce.0, json.as_bytes()].concat()),
            json,
        })
    }

    /// The standing, if the right key has signed it. Whether a member was admitted is left to the
    /// caller.
    pub(crate) fn open(&self, nonce: ContentHash, network_key: PublicKey) -> Option<Standing> {
        let standing = serde_json::from_slice(self.json.as_bytes()).ok()?;
        let key = if let Standing::Member(presence, _) = &standing {
            presence.claim.present_key()
        } else {
            network_key
        };
        key.has_signed(
            &[ANSWERED, &nonce.0, self.json.as_bytes()].concat(),
            self.signature,
        )
        .then_some(standing)
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::fixture::{NETWORK, node};

    use super::*;

    #[test]
    fn a_proof_of_the_secret_holds_for_one_caller_and_an_answer_for_one_greeting() {
        let [secret, other] = [1, 2].map(|seed| NetworkSecret::new([seed; 32]));
        let credential = Credential::of_secret(&secret, node(1));
        assert!(credential.holds(node(1), secret.network_key()));
        assert!(
            !credential.holds(node(2), secret.network_key())
                && !credential.holds(node(1), other.network_key())
        );

        let [nonce, earlier] = [1, 2].map(|byte| ContentHash([byte; 32]));
        let answer = SignedStanding::new(
            &Standing::Stopped {
                network: NETWORK,
                older: NETWORK,
            },
            nonce,
            secret.key(),
        )
        .unwrap();
        assert!(answer.open(nonce, secret.network_key()).is_some());
        assert!(
            answer.open(earlier, secret.network_key()).is_none()
                && answer.open(nonce, other.network_key()).is_none()
        );
    }
}
