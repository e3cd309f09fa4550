//! The keys and certificates with which a node proves that it belongs to a closed network. This
//! module also has the operations that need the key of the node's owner.
//!
//! A node never changes its network or its owner. But it trusts the network's key that its
//! configuration gives it, with a secret or an invitation, whatever key its folder had before.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::invitation::Invited;
use super::{
    Admission, Charter, Entrance, Expulsion, Invitation, MAX_SUCCESSORS, Network, NetworkSecret,
    Scope, Successor, Terms, acceptance_bytes,
};
use crate::admission::founding::Plan;
use crate::encryption::{DataKey, SignedDataKey};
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
    /// The node founds a network alone with this key, unless it already belongs to a network.
    Found(OwnerKey),
    /// The node has its owner's secret in its configuration.
    Configured(Box<Configured>),
    /// The node was invited.
    Invited(Invitation),
}

/// The secrets in a node's configuration, and the network that the node enters if it belongs to
/// none.
#[derive(Debug, Clone)]
pub struct Configured {
    /// The secret of the node's owner.
    pub secret: NetworkSecret,
    /// The previous secret, while some members still need it.
    pub old_secret: Option<NetworkSecret>,
    /// The network for a new node.
    pub plan: Option<Plan>,
    /// The members that have told a new node of that network.
    pub entrances: Vec<Entrance>,
}

/// The credentials that a member of a closed network stores.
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
    /// The members through which this node has joined.
    pub entrances: Vec<Entrance>,
    /// The first voters of the network, if this node has founded it together with others.
    pub first_voters: Vec<NodeId>,
    /// While the secret is being replaced: the network under its old key, and this node's admission
    /// by that key.
    pub former: Option<(Network, Admission)>,
    /// The only field that is secret. The store keeps it apart from the others.
    #[serde(skip)]
    pub secrets: OwnerSecrets,
}

/// The keys of its owner that a node has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerSecrets {
    /// The key of the owner, unless the node was invited.
    owner: Option<SecretKey>,
    /// The data key of each secret that the node has ever had. None is ever removed.
    pub data_keys: BTreeSet<DataKey>,
}

/// What a member of a closed network needs to sign.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// What the node stores: its admission and its earlier keys.
    pub node: NodeCredentials,
    /// The node's present key.
    pub key: SecretKey,
    /// The name that the operator has given the node, if any.
    pub name: Option<String>,
}

impl OwnerKey {
    /// Creates the key of a network's founder. `secret` must come from a secure random source.
    pub fn of_founder(secret: [u8; 32], network: NetworkId) -> Self {
        NetworkSecret::new(secret).owner_key(network)
    }

    /// Returns the secret from which this key is derived.
    pub fn secret(&self) -> NetworkSecret {
        NetworkSecret {
            key: self.secret.clone(),
            guest: self.charter.clone().map(|charter| (self.network, charter)),
        }
    }

    /// Creates an invitation for `nodes` more nodes of this owner, which must join before `until`.
    /// `secret` becomes the invitation's key.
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

    /// Creates an invitation for another owner, whose first node must join before `until`. Returns
    /// `None` unless this is the founder's key.
    pub fn invite_guest(
        &self,
        secret: [u8; 32],
        until: WallTime,
        guest: Guest,
        entrances: Vec<Entrance>,
    ) -> Option<Invitation> {
        if self.charter.is_some() {
            return None;
        }
        let secret = SecretKey::from(secret);
        let uses = 1;
        let terms = Terms::sign(
            &self.secret,
            self.network,
            secret.public(),
            until,
            uses,
            Some(&guest),
        );
        Some(self.invitation(secret, Invited::Guest(guest, terms), entrances))
    }

    /// Signs the expulsion of `member`, or of its owner with all its nodes. The nodes that receive
    /// the expulsion check whether this key may sign it.
    pub fn expel(&self, member: &Member, scope: Scope) -> Expulsion {
        Expulsion::sign(&self.secret, self.network, member, scope)
    }

    /// Assembles an invitation to this owner's network.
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
            guest_key: None,
        }
    }

    fn owner(&self) -> OwnerId {
        self.charter
            .as_ref()
            .map_or(OwnerId::FOUNDER, |charter| charter.guest.id)
    }

    /// Admits a node that holds this owner's key. `keys` are all keys that the node has had.
    fn admit(&self, keys: &[PublicKey]) -> Admitted {
        // The node invites itself. Zero uses mark such an invitation, whose expiry is never
        // checked.
        let secret = self
            .secret
            .derive("gossip-cdn 2026 invitation for nodes with the key of their owner");
        let invitation = self.invite(secret.to_bytes(), WallTime(0), 0, Vec::new());
        Admitted {
            owner: Some(self.secret.clone()),
            ..invitation.admit(keys, &secret)
        }
    }
}

/// The part of a node's credentials that a secret or an invitation gives it.
struct Admitted {
    network: Network,
    admission: Admission,
    owner: Option<SecretKey>,
}

impl Invitation {
    /// Admits a node with this invitation. `keys` are all keys that the node has had. If the
    /// invitation is for a new guest, and the guest has chosen no key, `guest_key` becomes its key.
    fn admit(&self, keys: &[PublicKey], guest_key: &SecretKey) -> Admitted {
        let network = self.network;
        match (*self.invited).clone() {
            Invited::Node(charter, terms) => {
                let admission = Admission {
                    charter,
                    terms,
                    authority: network.key.fingerprint(),
                    rotations: keys.len() - 1,
                    accepted: self.secret.sign(&acceptance_bytes(network, keys)),
                };
                Admitted {
                    network,
                    admission,
                    owner: None,
                }
            }
            Invited::Guest(guest, terms) => {
                // The invitation certifies the guest's key, and that key then admits the node.
                let guest_key = self.guest_key.as_ref().unwrap_or(guest_key);
                let key = guest_key.public();
                let charter = Charter {
                    guest,
                    key,
                    terms,
                    accepted: self.secret.sign(&acceptance_bytes(network, &[key])),
                };
                let owner_key = OwnerKey {
                    network,
                    charter: Some(Box::new(charter)),
                    secret: guest_key.clone(),
                };
                owner_key.admit(keys)
            }
        }
    }
}

/// Derives the key of a new guest from the key of its first node, so that the text of the
/// invitation does not reveal it.
fn key_of_new_guest(node_key: &SecretKey) -> SecretKey {
    node_key.derive("gossip-cdn 2026 key of a new owner")
}

impl Enrolment {
    /// Creates the credentials of a new node whose key is `key`. Returns `None` if the node has a
    /// secret, but does not know yet which network it enters.
    pub fn node_credentials(&self, key: &SecretKey) -> Option<NodeCredentials> {
        let keys = [key.public()];
        let mut entrances = Vec::new();
        let mut first_voters = Vec::new();
        let admitted = match self {
            Self::Found(owner) => owner.admit(&keys),
            Self::Configured(configured) => {
                let plan = configured.plan.as_ref()?;
                entrances.clone_from(&configured.entrances);
                first_voters.clone_from(&plan.voters);
                configured.secret.owner_key(plan.network).admit(&keys)
            }
            Self::Invited(invitation) => {
                entrances.clone_from(&invitation.entrances);
                invitation.admit(&keys, &key_of_new_guest(key))
            }
        };

        let credentials = NodeCredentials {
            network: admitted.network,
            first: key.public(),
            admission: admitted.admission,
            successors: Vec::new(),
            entrances,
            first_voters,
            former: None,
            secrets: OwnerSecrets {
                owner: admitted.owner,
                data_keys: BTreeSet::new(),
            },
        };
        // The renewal adds the admission by the old secret, if the configuration has one.
        Some(credentials.renewed(key, Some(self)))
    }
}

impl NodeCredentials {
    /// Returns the key of this node's owner, if it is stored here.
    pub fn owner_key(&self) -> Option<OwnerKey> {
        Some(OwnerKey {
            network: self.network,
            charter: self.admission.charter.clone().map(Box::new),
            secret: self.secrets.owner.clone()?,
        })
    }

    /// Returns the data key of the secret that has admitted this node, if it has that secret.
    pub fn data_key(&self) -> Option<SignedDataKey> {
        self.secrets.owner.as_ref().map(SignedDataKey::of_owner)
    }

    /// Returns the public key of the secret that has admitted this node.
    pub fn owner_public_key(&self) -> PublicKey {
        let charter = self.admission.charter.as_ref();
        charter.map_or(self.network.key, |charter| charter.key)
    }

    /// Returns one fingerprint for the keys of the network and of this node's owner. Access keys
    /// become invalid when it changes, unless the ledger keeps their generation.
    pub fn owner_fingerprint(&self) -> u32 {
        let of_network = self.network.key.fingerprint();
        match &self.admission.charter {
            Some(charter) => of_network ^ charter.key.fingerprint(),
            None => of_network,
        }
    }

    /// Returns all keys that this node has had, in their order.
    pub fn keys(&self) -> impl Iterator<Item = PublicKey> {
        std::iter::once(self.first).chain(self.successors.iter().map(|successor| successor.key))
    }

    /// Returns whether the admission is for this node's present identity.
    pub fn is_admitted(&self) -> bool {
        self.admission.admits(self.network, self.keys())
    }

    /// Returns whether this node has founded its network alone.
    pub fn began_alone(&self) -> bool {
        self.entrances.is_empty()
            && self.first_voters.is_empty()
            && self.admission.charter.is_none()
    }

    /// Returns whether this node has used the founder's secret to join a network that existed
    /// already.
    pub fn has_joined_with_secret(&self) -> bool {
        let has_founders_key = self.secrets.owner.is_some() && self.admission.charter.is_none();
        has_founders_key && self.first_voters.is_empty() && !self.began_alone()
    }

    /// Returns whether the secret or invitation in `enrolment` is for the same network and the same
    /// owner as these credentials.
    pub fn fit(&self, enrolment: &Enrolment) -> bool {
        let owner = self.admission.owner();
        match enrolment {
            // A node that already belongs to a network founds no other one.
            Enrolment::Found(_) => true,
            Enrolment::Configured(configured) if self.is_guest_with(&configured.secret) => true,
            Enrolment::Configured(configured) => {
                let secret = &configured.secret;
                // Only a guest's secret names its network.
                let is_same_network = secret
                    .network_of_guest()
                    .is_none_or(|id| id == self.network.id);
                is_same_network && secret.owner_key(self.network.id).owner() == owner
            }
            Enrolment::Invited(invitation) => {
                invitation.network.id == self.network.id && invitation.owner() == owner
            }
        }
    }

    /// Returns whether this node is a guest whose owner key is that of `secret`. Such a secret was
    /// generated before the guest joined, so it names no guest, and looks like a founder's.
    fn is_guest_with(&self, secret: &NetworkSecret) -> bool {
        self.admission.charter.is_some()
            && secret.guest.is_none()
            && self.owner_public_key() == secret.key.public()
    }

    /// Returns whether this node's own key may have been stolen, and must be replaced before the
    /// node is admitted again.
    ///
    /// That is assumed if the node belongs to the network's founder, and the secret or invitation
    /// in `enrolment` shows that the founder has replaced the network's key. After a
    /// [`RoutineChange`](super::RoutineChange), use [`Self::readmitted`] instead of a new key.
    pub fn are_exposed_by(&self, enrolment: &Enrolment) -> bool {
        let network_key = match enrolment {
            Enrolment::Found(_) => return false,
            Enrolment::Configured(configured) => configured.secret.network_key(),
            Enrolment::Invited(invitation) => invitation.network.key,
        };
        let belongs_to_founder = self.admission.charter.is_none();
        network_key != self.network.key && self.fit(enrolment) && belongs_to_founder
    }

    /// Returns the credentials of this node when it starts with `key`, and with the secret or
    /// invitation in `enrolment`.
    ///
    /// A key that these credentials do not name makes it another node, which needs its owner's key
    /// or an invitation. Without either it keeps the old admission, and no other node listens to
    /// it. An invitation also replaces the admission of the same node, because the earlier one may
    /// have expired before the node could use it.
    pub fn renewed(&self, key: &SecretKey, enrolment: Option<&Enrolment>) -> Self {
        let is_exposed = enrolment.is_some_and(|enrolment| self.are_exposed_by(enrolment));
        self.renew(key, enrolment, is_exposed)
    }

    /// Returns the credentials of this node after a routine change of the network's key. Unlike
    /// [`Self::renewed`], the new admission covers all keys that the old one did.
    pub fn readmitted(&self, key: &SecretKey, enrolment: &Enrolment) -> Self {
        self.renew(key, Some(enrolment), false)
    }

    /// Admits this node again. `is_exposed` says whether its earlier keys may have been stolen.
    fn renew(&self, key: &SecretKey, enrolment: Option<&Enrolment>, is_exposed: bool) -> Self {
        let mut renewed = self.clone();
        let is_other_node = self.keys().last() != Some(key.public());
        if is_other_node {
            renewed.first = key.public();
            renewed.successors.clear();
        }

        // If the earlier keys may have been stolen, the admission must begin at the latest key.
        let rotations = if is_exposed {
            renewed.successors.len()
        } else {
            self.admission.rotations
        };
        let keys: Vec<PublicKey> = renewed.keys().take(rotations + 1).collect();

        // Obtain a new admission. An enrolment for another network or owner is ignored.
        let admitted = match enrolment.filter(|enrolment| self.fit(enrolment)) {
            Some(Enrolment::Configured(configured)) if self.is_guest_with(&configured.secret) => {
                let owner_key = OwnerKey {
                    network: self.network,
                    charter: self.admission.charter.clone().map(Box::new),
                    secret: configured.secret.key.clone(),
                };
                Some(owner_key.admit(&keys))
            }
            Some(Enrolment::Configured(configured)) => {
                if let Some(old_secret) = &configured.old_secret {
                    let old_key = DataKey::of_owner(old_secret.key());
                    renewed.secrets.data_keys.insert(old_key);
                }
                renewed.former = configured.old_secret.as_ref().map(|old_secret| {
                    let former = old_secret.owner_key(self.network.id).admit(&keys);
                    (former.network, former.admission)
                });
                Some(configured.secret.owner_key(self.network.id).admit(&keys))
            }
            Some(Enrolment::Invited(invitation)) => {
                // Entrances are the members that the invitation names. The node remembers them, so
                // that it accepts them even if their own invitations have expired.
                renewed.entrances.clone_from(&invitation.entrances);
                renewed.former = None;
                if self.needs(invitation) {
                    let guest_key = self
                        .secrets
                        .owner
                        .clone()
                        .unwrap_or_else(|| key_of_new_guest(key));
                    Some(invitation.admit(&keys, &guest_key))
                } else {
                    self.admit_with_stored_key(&keys)
                }
            }
            Some(Enrolment::Found(_)) => {
                renewed.former = None;
                self.admit_with_stored_key(&keys)
            }
            None => self.admit_with_stored_key(&keys),
        };

        if let Some(admitted) = admitted {
            renewed.network = admitted.network;
            renewed.admission = admitted.admission;
            renewed.secrets.owner = admitted.owner;
        }
        if let Some(owner_key) = &renewed.secrets.owner {
            let data_key = DataKey::of_owner(owner_key);
            renewed.secrets.data_keys.insert(data_key);
        }
        renewed
    }

    /// Admits `keys` with the owner's key. Returns `None` if this node does not store that key.
    fn admit_with_stored_key(&self, keys: &[PublicKey]) -> Option<Admitted> {
        Some(self.owner_key()?.admit(keys))
    }

    /// Returns whether this node must be admitted by `invitation`, because it has no stored key of
    /// its owner with which to admit itself, or that key does not match the invitation.
    fn needs(&self, invitation: &Invitation) -> bool {
        // A charter certifies a guest's key. If two nodes have used the same invitation for a new
        // guest, the second has made a key and a charter that the network does not know.
        let has_other_charter = match &*invitation.invited {
            Invited::Node(charter, _) => *charter != self.admission.charter,
            Invited::Guest(..) => false,
        };
        self.secrets.owner.is_none() || has_other_charter || invitation.network != self.network
    }

    /// Returns these credentials after a key rotation, in which the present key `old` signs the key
    /// `new`. Returns `None` if the node already has [`MAX_SUCCESSORS`] successors.
    pub fn rotated(&self, old: &SecretKey, new: PublicKey) -> Option<Self> {
        if self.successors.len() >= MAX_SUCCESSORS {
            return None;
        }
        let mut rotated = self.clone();
        rotated
            .successors
            .push(Successor::sign(old, self.network, new));
        Some(rotated)
    }
}
