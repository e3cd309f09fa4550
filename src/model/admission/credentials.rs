//! The keys and certificates with which a node proves that it belongs to a closed network. This
//! module also has the operations that need the key of the node's owner.
//!
//! A node never changes its network or its owner. But it trusts the network's key that its
//! configuration gives it, with a secret or an invitation, whatever key its folder had before.

use serde::{Deserialize, Serialize};

use super::invitation::Invited;
use super::{
    Admission, Charter, Entrance, Expulsion, Invitation, MAX_SUCCESSORS, Network, NetworkSecret,
    Scope, Successor, Terms, accepted,
};
use crate::admission::founding::Plan;
use crate::ids::{NetworkId, NodeId, PublicKey};
use crate::member::Member;
use crate::owner::{Guest, OwnerId};
use crate::signing::SecretKey;
use crate::time::WallTime;

/// The key of an owner. It invites and expels the owner's nodes. The founder's also invites and
/// expels guests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerKey {
    pub(super) network: Network,
    pub(super) charter: Option<Box<Charter>>,
    pub(super) secret: SecretKey,
}

/// How a node comes into a closed network.
#[derive(Debug, Clone)]
pub enum Enrolment {
    /// It founds a network alone with this key, unless it belongs to one.
    Found(OwnerKey),
    /// It has the secret in its configuration.
    Configured(Box<Configured>),
    /// It was invited.
    Invited(Invitation),
}

/// The secrets in a node's configuration, and the network that the node enters if it belongs to
/// none.
#[derive(Debug, Clone)]
pub struct Configured {
    /// The secret of its owner.
    pub secret: NetworkSecret,
    /// The secret that it replaces, while some members still need that one.
    pub old_secret: Option<NetworkSecret>,
    /// The network for a new node.
    pub plan: Option<Plan>,
    /// The members that have told a new node of that network.
    pub entrances: Vec<Entrance>,
}

/// What a member of a closed network keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCredentials {
    /// The network.
    pub network: Network,
    /// This node's first key, from which its id is made.
    pub first: PublicKey,
    /// The admission of this node.
    pub admission: Admission,
    /// The keys that have replaced the first, in their order.
    pub successors: Vec<Successor>,
    /// The members through which it has entered.
    pub entrances: Vec<Entrance>,
    /// The first voters of the network, if this node has founded it together with others.
    pub first_voters: Vec<NodeId>,
    /// While the secret is being replaced: the network under its old key, and this node's admission
    /// by that key.
    pub former: Option<(Network, Admission)>,
    /// The key of this node's owner, if it is stored here.
    owner: Option<SecretKey>,
}

/// What a member of a closed network needs to sign.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// What the node stores: its admission and its earlier keys.
    pub node: NodeCredentials,
    /// Its present key.
    pub key: SecretKey,
    /// The name that the operator has given the node, if any.
    pub name: Option<String>,
}

impl OwnerKey {
    /// The key of a network's founder. `secret` comes from a secure random source, like those of
    /// invitations.
    pub fn of_founder(secret: [u8; 32], network: NetworkId) -> Self {
        NetworkSecret::new(secret).owner_key(network)
    }

    /// The secret from which it is made.
    pub fn secret(&self) -> NetworkSecret {
        NetworkSecret {
            key: self.secret.clone(),
            guest: self.charter.clone().map(|charter| (self.network, charter)),
        }
    }

    /// Invites that many nodes of this owner, which must join before `until`.
    pub fn invite(
        &self,
        secret: [u8; 32],
        until: WallTime,
        nodes: u32,
        entrances: Vec<Entrance>,
    ) -> Invitation {
        let secret = SecretKey::from(secret);
        let terms = Terms::sign(
            &self.secret,
            self.network,
            secret.public(),
            until,
            nodes,
            None,
        );
        self.invitation(
            secret,
            Invited::Node(self.charter.as_deref().cloned(), terms),
            entrances,
        )
    }

    /// Invites another owner, whose first node must join before `until`. `None` unless this is the
    /// founder's key.
    pub fn invite_guest(
        &self,
        secret: [u8; 32],
        until: WallTime,
        guest: Guest,
        entrances: Vec<Entrance>,
    ) -> Option<Invitation> {
        let secret = SecretKey::from(secret);
        let terms = Terms::sign(
            &self.secret,
            self.network,
            secret.public(),
            until,
            1,
            Some(&guest),
        );
        self.charter
            .is_none()
            .then(|| self.invitation(secret, Invited::Guest(guest, terms), entrances))
    }

    /// Signs that a member, or its owner with all its nodes, is out. Nodes check whether this key
    /// may do that.
    pub fn expel(&self, member: &Member, scope: Scope) -> Expulsion {
        Expulsion::sign(&self.secret, self.network, member, scope)
    }

    fn invitation(
        &self,
        secret: SecretKey,
        invited: Invited,
        entrances: Vec<Entrance>,
    ) -> Invitation {
        Invitation {
            network: self.network,
            entrances,
            secret,
            invited: Box::new(invited),
        }
    }

    fn owner(&self) -> OwnerId {
        self.charter
            .as_ref()
            .map_or(OwnerId::FOUNDER, |charter| charter.guest.id)
    }

    /// The place of a node that has this key, and has had these keys of its own.
    fn admit(&self, keys: &[PublicKey]) -> Place {
        let secret = self
            .secret
            .derive("gossip-cdn 2026 invitation for nodes with the key of their owner");
        let place = self
            .invite(secret.to_bytes(), WallTime(0), 0, Vec::new())
            .admit(keys, &secret);
        Place {
            owner: Some(self.secret.clone()),
            ..place
        }
    }
}

/// The part of a node's credentials that a secret or an invitation gives it.
struct Place {
    network: Network,
    admission: Admission,
    owner: Option<SecretKey>,
}

impl Invitation {
    /// The place of the node that has had these keys. If this invites a guest, `of_guest` becomes
    /// the guest's key.
    fn admit(&self, keys: &[PublicKey], of_guest: &SecretKey) -> Place {
        let network = self.network;
        match (*self.invited).clone() {
            Invited::Node(charter, terms) => {
                let accepted = self.secret.sign(&accepted(network, keys));
                let admission = Admission {
                    charter,
                    terms,
                    authority: network.key.fingerprint(),
                    rotations: keys.len() - 1,
                    accepted,
                };
                Place {
                    network,
                    admission,
                    owner: None,
                }
            }
            Invited::Guest(guest, terms) => {
                let key = of_guest.public();
                let charter = Charter {
                    guest,
                    key,
                    terms,
                    accepted: self.secret.sign(&accepted(network, &[key])),
                };
                OwnerKey {
                    network,
                    charter: Some(Box::new(charter)),
                    secret: of_guest.clone(),
                }
                .admit(keys)
            }
        }
    }
}

/// The key of a new guest follows from that of its first node, so that the text of its invitation
/// does not reveal it.
fn key_of_new_guest(node_key: &SecretKey) -> SecretKey {
    node_key.derive("gossip-cdn 2026 key of a new owner")
}

impl Enrolment {
    /// The credentials of a new node with that key; `None` if its configuration does not tell its
    /// network.
    pub fn node_credentials(&self, key: &SecretKey) -> Option<NodeCredentials> {
        let keys = [key.public()];
        let (place, entrances, first_voters) = match self {
            Self::Found(owner) => (owner.admit(&keys), Vec::new(), Vec::new()),
            Self::Configured(configured) => {
                let plan = configured.plan.as_ref()?;
                (
                    configured.secret.owner_key(plan.network).admit(&keys),
                    configured.entrances.clone(),
                    plan.voters.clone(),
                )
            }
            Self::Invited(invitation) => (
                invitation.admit(&keys, &key_of_new_guest(key)),
                invitation.entrances.clone(),
                Vec::new(),
            ),
        };
        let Place {
            network,
            admission,
            owner,
        } = place;
        let node = NodeCredentials {
            network,
            first: key.public(),
            admission,
            successors: Vec::new(),
            entrances,
            first_voters,
            former: None,
            owner,
        };
        Some(node.renewed(key, Some(self)))
    }
}

impl NodeCredentials {
    /// The key of this node's owner, if it is stored here.
    pub fn owner_key(&self) -> Option<OwnerKey> {
        Some(OwnerKey {
            network: self.network,
            charter: self.admission.charter.clone().map(Box::new),
            secret: self.owner.clone()?,
        })
    }

    /// The fingerprint of the keys of the network and of this node's owner. Access keys end when it
    /// changes.
    pub fn owner_fingerprint(&self) -> u32 {
        self.network.key.fingerprint()
            ^ self
                .admission
                .charter
                .as_ref()
                .map_or(0, |charter| charter.key.fingerprint())
    }

    /// All keys that this node has had, in their order.
    pub fn keys(&self) -> impl Iterator<Item = PublicKey> {
        std::iter::once(self.first).chain(self.successors.iter().map(|successor| successor.key))
    }

    /// Whether the admission is for this node's present identity.
    pub fn is_admitted(&self) -> bool {
        self.admission.admits(self.network, self.keys())
    }

    /// Whether this node has founded its network alone.
    pub fn began_alone(&self) -> bool {
        self.entrances.is_empty()
            && self.first_voters.is_empty()
            && self.admission.charter.is_none()
    }

    /// Whether this node has used the founder's secret to join a network that existed already.
    pub fn has_joined_with_secret(&self) -> bool {
        let has_founders_key = self.owner.is_some() && self.admission.charter.is_none();
        has_founders_key && self.first_voters.is_empty() && !self.began_alone()
    }

    /// Whether a secret or an invitation is for this network and this owner.
    pub fn fit(&self, entry: &Enrolment) -> bool {
        let (network, owner) = match entry {
            Enrolment::Found(_) => return true,
            Enrolment::Configured(configured) => (
                configured
                    .secret
                    .network_of_guest()
                    .unwrap_or(self.network.id),
                configured.secret.owner_key(self.network.id).owner(),
            ),
            Enrolment::Invited(invitation) => (invitation.network.id, invitation.owner()),
        };
        network == self.network.id && owner == self.admission.owner()
    }

    /// Whether `entry` shows that this node's owner has replaced the network's key. The node's own
    /// key may then have been stolen too, so it must be replaced before the node is admitted again.
    pub fn are_exposed_by(&self, entry: &Enrolment) -> bool {
        let key = match entry {
            Enrolment::Found(_) => self.network.key,
            Enrolment::Configured(configured) => configured.secret.network_key(),
            Enrolment::Invited(invitation) => invitation.network.key,
        };
        key != self.network.key && self.fit(entry) && self.admission.charter.is_none()
    }

    /// The credentials of this node when it starts with `key`.
    ///
    /// A key that these credentials do not name makes it another node, which needs its owner's key
    /// or an invitation. Without either it keeps the old admission, and no other node listens to
    /// it. An invitation also replaces the admission of the same node, because the earlier one may
    /// have ended before the node could use it.
    pub fn renewed(&self, key: &SecretKey, entry: Option<&Enrolment>) -> Self {
        let mut node = self.clone();
        if self.keys().last() != Some(key.public()) {
            node.first = key.public();
            node.successors.clear();
        }
        let is_exposed = entry.is_some_and(|entry| self.are_exposed_by(entry));
        let rotations = if is_exposed {
            node.successors.len()
        } else {
            self.admission.rotations
        };
        let keys = Vec::from_iter(node.keys().take(rotations + 1));
        let as_before = || self.owner_key().map(|owner| owner.admit(&keys));
        let place = match entry.filter(|entry| self.fit(entry)) {
            Some(Enrolment::Configured(configured)) => {
                let former = configured
                    .old_secret
                    .as_ref()
                    .map(|old| old.owner_key(self.network.id).admit(&keys));
                node.former = former.map(|place| (place.network, place.admission));
                Some(configured.secret.owner_key(self.network.id).admit(&keys))
            }
            Some(Enrolment::Invited(invitation)) => {
                // Their own invitations may have expired, so the node could not accept these
                // members otherwise.
                node.entrances.clone_from(&invitation.entrances);
                node.former = None;
                let of_guest = self.owner.clone().unwrap_or_else(|| key_of_new_guest(key));
                if self.needs(invitation) {
                    Some(invitation.admit(&keys, &of_guest))
                } else {
                    as_before()
                }
            }
            Some(Enrolment::Found(_)) => {
                node.former = None;
                as_before()
            }
            None => as_before(),
        };
        let Some(Place {
            network,
            admission,
            owner,
        }) = place
        else {
            return node;
        };
        Self {
            network,
            admission,
            owner,
            ..node
        }
    }

    /// Whether an invitation that fits gives this node something that its owner's key does not.
    fn needs(&self, invitation: &Invitation) -> bool {
        // A node that came second with a guest's invitation has made a key that the network does
        // not know.
        let is_other_key = matches!(&*invitation.invited, Invited::Node(charter, _) if *charter != self.admission.charter);
        self.owner.is_none() || is_other_key || invitation.network != self.network
    }

    /// The credentials after the present key `old` has signed its successor; `None` after
    /// [`MAX_SUCCESSORS`].
    pub fn rotated(&self, old: &SecretKey, new: PublicKey) -> Option<Self> {
        let mut node_credentials = self.clone();
        node_credentials
            .successors
            .push(Successor::sign(old, self.network, new));
        (node_credentials.successors.len() <= MAX_SUCCESSORS).then_some(node_credentials)
    }
}
