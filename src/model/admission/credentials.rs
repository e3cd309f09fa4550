//! The keys and certificates with which a node proves that it belongs to a closed network. This module also has the
//! operations that need the key of the node's owner.

use serde::{Deserialize, Serialize};

use super::invitation::Invited;
use super::{Admission, Charter, Entrance, Expulsion, Invitation, MAX_SUCCESSORS, Scope, Successor, Terms, accepted};
use crate::ids::PublicKey;
use crate::member::Member;
use crate::owner::Guest;
use crate::signing::SecretKey;
use crate::time::WallTime;

/// The key of an owner. It invites and expels the owner's nodes. The founder's also invites and expels guests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerKey {
    network: PublicKey,
    charter: Option<Box<Charter>>,
    secret: SecretKey,
}

/// How a node comes into a closed network.
#[derive(Debug, Clone)]
pub enum Enrolment {
    /// It founds the network with this key.
    Found(OwnerKey),
    /// It was invited.
    Invited(Invitation),
}

/// What a member of a closed network keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCredentials {
    /// The key of the network.
    pub network: PublicKey,
    /// This node's first key, from which its id is made.
    pub first: PublicKey,
    /// The admission of that key.
    pub admission: Admission,
    /// The keys that have replaced it, in their order.
    pub successors: Vec<Successor>,
    /// The members that its invitation named.
    pub entrances: Vec<Entrance>,
    /// The key of this node's owner, if it lies here.
    owner: Option<SecretKey>,
}

/// What a member of a closed network needs to sign.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// What the node stores: its admission and its earlier keys.
    pub node: NodeCredentials,
    /// Its present key.
    pub key: SecretKey,
}

impl OwnerKey {
    /// The key of a new network. `secret` comes from a secure random source, like those of invitations.
    pub fn of_founder(secret: [u8; 32]) -> Self {
        let secret = SecretKey::from(secret);
        Self { network: secret.public(), charter: None, secret }
    }

    /// Invites that many nodes of this owner, which must join before `until`.
    pub fn invite(&self, secret: [u8; 32], until: WallTime, nodes: u32, entrances: Vec<Entrance>) -> Invitation {
        let secret = SecretKey::from(secret);
        let terms = Terms::sign(&self.secret, self.network, secret.public(), until, nodes, None);
        self.invitation(secret, Invited::Node(self.charter.as_deref().cloned(), terms), entrances)
    }

    /// Invites another owner, whose first node must join before `until`. `None` unless this is the founder's key.
    pub fn invite_guest(&self, secret: [u8; 32], until: WallTime, guest: Guest, entrances: Vec<Entrance>) -> Option<Invitation> {
        let secret = SecretKey::from(secret);
        let terms = Terms::sign(&self.secret, self.network, secret.public(), until, 1, Some(&guest));
        self.charter.is_none().then(|| self.invitation(secret, Invited::Guest(guest, terms), entrances))
    }

    /// This key as an invitation that never ends. A node that joins with it has the key.
    pub fn backup(&self, entrances: Vec<Entrance>) -> Invitation {
        self.invitation(self.secret.clone(), Invited::KeyHolder(self.charter.as_deref().cloned()), entrances)
    }

    /// Signs that a member, or its owner with all its nodes, is out. Nodes check whether this key may do that.
    pub fn expel(&self, member: &Member, scope: Scope) -> Expulsion {
        Expulsion::sign(&self.secret, self.network, member, scope)
    }

    fn invitation(&self, secret: SecretKey, invited: Invited, entrances: Vec<Entrance>) -> Invitation {
        Invitation { network: self.network, entrances, secret, invited: Box::new(invited) }
    }

    /// The node credentials of a node that has this key.
    fn node_credentials(&self, first: PublicKey, entrances: Vec<Entrance>) -> NodeCredentials {
        let secret = self.secret.derive("gossip-cdn 2026 invitation for nodes with the key of their owner");
        let node_credentials = self.invite(secret.to_bytes(), WallTime(0), 0, entrances).node_credentials(first, &secret);
        NodeCredentials { owner: Some(self.secret.clone()), ..node_credentials }
    }
}

impl Invitation {
    /// The node credentials of the node whose id is made from `first`. A new owner's key is derived from `key`, so that
    /// the text of its invitation does not reveal it.
    fn node_credentials(&self, first: PublicKey, key: &SecretKey) -> NodeCredentials {
        let (network, entrances) = (self.network, self.entrances.clone());
        match (*self.invited).clone() {
            Invited::Node(charter, terms) => {
                let admission = Admission { charter, terms, accepted: self.secret.sign(&accepted(network, first)) };
                NodeCredentials { network, first, admission, successors: Vec::new(), entrances, owner: None }
            }
            Invited::Guest(guest, terms) => {
                let secret = key.derive("gossip-cdn 2026 key of a new owner");
                let charter =
                    Charter { guest, key: secret.public(), terms, accepted: self.secret.sign(&accepted(network, secret.public())) };
                OwnerKey { network, charter: Some(Box::new(charter)), secret }.node_credentials(first, entrances)
            }
            Invited::KeyHolder(charter) => {
                OwnerKey { network, charter: charter.map(Box::new), secret: self.secret.clone() }.node_credentials(first, entrances)
            }
        }
    }
}

impl Enrolment {
    /// The node credentials of a new node with that key.
    pub fn node_credentials(&self, key: &SecretKey) -> NodeCredentials {
        match self {
            Self::Found(owner) => owner.node_credentials(key.public(), Vec::new()),
            Self::Invited(invitation) => invitation.node_credentials(key.public(), key),
        }
    }
}

impl NodeCredentials {
    /// The key of this node's owner, if it lies here.
    pub fn owner_key(&self) -> Option<OwnerKey> {
        Some(OwnerKey { network: self.network, charter: self.admission.charter.clone().map(Box::new), secret: self.owner.clone()? })
    }

    /// The node credentials of this node when it starts with `key`.
    ///
    /// A key that these node credentials do not name makes it another node, which needs its owner's key or an
    /// invitation. Without either it keeps the old admission, and no other node listens to it. An invitation also
    /// replaces the admission of the same node, because the earlier one may have ended before the node could use it.
    pub fn renewed(&self, key: &SecretKey, entry: Option<&Enrolment>) -> Self {
        let is_same = self.successors.last().map_or(self.first, |successor| successor.key) == key.public();
        let (first, successors) = if is_same { (self.first, self.successors.clone()) } else { (key.public(), Vec::new()) };
        // A node that came second with a guest's invitation has made a key that the network does not know.
        let is_other_key = |invitation: &Invitation| match &*invitation.invited {
            Invited::Node(charter, _) | Invited::KeyHolder(charter) => *charter != self.admission.charter,
            Invited::Guest(..) => false,
        };
        let node_credentials = match (self.owner_key(), entry) {
            (owner, Some(Enrolment::Invited(invitation))) if self.fit(invitation) && (owner.is_none() || is_other_key(invitation)) => {
                invitation.node_credentials(first, key)
            }
            // Their own invitations may have expired, so the node could not accept these members otherwise.
            (Some(owner), Some(Enrolment::Invited(invitation))) if self.fit(invitation) => {
                owner.node_credentials(first, invitation.entrances.clone())
            }
            (Some(owner), _) => owner.node_credentials(first, self.entrances.clone()),
            (None, _) => self.clone(),
        };
        Self { first, successors, ..node_credentials }
    }

    /// Whether an invitation is for this network and this owner. A node never changes either.
    pub fn fit(&self, invitation: &Invitation) -> bool {
        invitation.network == self.network && invitation.owner() == self.admission.owner()
    }

    /// The node credentials after the present key `old` has signed its successor; `None` after [`MAX_SUCCESSORS`].
    pub fn rotated(&self, old: &SecretKey, new: PublicKey) -> Option<Self> {
        let mut node_credentials = self.clone();
        node_credentials.successors.push(Successor::sign(old, self.network, new));
        (node_credentials.successors.len() <= MAX_SUCCESSORS).then_some(node_credentials)
    }
}
