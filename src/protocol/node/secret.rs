//! Verifies claims while the network secret is replaced after a theft, and afterwards.
//!
//! The configuration has the new secret, and for a while the old one too. A member that only the
//! old key has admitted is **outdated**.
//!
//! 1. The old key counts only for outdated members that this node already knew. It admits nobody
//!    and expels nobody.
//! 2. An admission by the new key replaces whatever was said of that member under the old one.
//! 3. An outdated member gets no access key and no key of a certificate.
//! 4. Without the old secret, outdated members are strangers: they lose their votes, and the access
//!    keys that they knew are invalid.

use crate::model::admission::NodeCredentials;
use crate::model::member::Member;
use crate::node::Node;
use crate::store::Store;

/// The latest generations of access keys and links. A generation is the fingerprint of the owner's
/// key, and the number of expulsions under that key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyGenerations {
    pub(super) current: (u32, usize),
    /// The latest generation under the old secret, while the configuration still has that secret.
    former: Option<(u32, usize)>,
}

impl KeyGenerations {
    /// Whether a node that is no longer a member knows the secrets of that generation.
    pub(super) fn is_exposed(&self, (owner_key, expulsions): (u32, usize)) -> bool {
        let latest = std::iter::once(self.current)
            .chain(self.former)
            .find(|(key, _)| *key == owner_key);
        latest.is_none_or(|(_, latest_expulsions)| expulsions < latest_expulsions)
    }
}

/// What counts of a member from the disk, which may have been stored under another key of the
/// network.
pub(super) fn still_admitted(own: &NodeCredentials, stored: Member) -> Option<Member> {
    if stored.authority() == Some(own.admission.authority) {
        return Some(stored);
    }
    let renewed = stored.unexpelled().facing(own.network);
    if !stored.is_expelled() && renewed.is_proven(own.network, None) {
        return Some(renewed);
    }
    own.former
        .as_ref()
        .is_some_and(|(_, former)| stored.authority() == Some(former.authority))
        .then_some(stored)
}

impl<S: Store> Node<S> {
    /// The claim with the admission first that this node can verify.
    pub(super) fn with_own_admission_first(&self, claim: Member) -> Member {
        match self.network() {
            Some(network) => claim.facing(network),
            None => claim,
        }
    }

    /// Whether all signatures of a claim from [`Self::with_own_admission_first`] hold.
    pub(super) fn is_proven(&self, claim: &Member) -> bool {
        let Some(own) = self
            .credentials
            .as_ref()
            .map(|credentials| &credentials.node)
        else {
            return false;
        };
        let held = self.membership.member(claim.id);
        if !self.membership.is_outdated(claim.id) {
            return claim.is_proven(own.network, held);
        }
        if self.membership.readmits(claim) {
            return held.is_some_and(|held| held.owner() == claim.owner())
                && claim.is_proven(own.network, None);
        }
        own.former
            .as_ref()
            .is_some_and(|(former, _)| claim.unexpelled().is_proven(*former, held))
            && claim
                .expulsion()
                .is_none_or(|expulsion| expulsion.holds(own.network, claim))
    }

    /// The fingerprint of the keys of the network and of this node's owner; 0 in an open network.
    pub fn owner_fingerprint(&self) -> u32 {
        self.credentials
            .as_ref()
            .map_or(0, |credentials| credentials.node.owner_fingerprint())
    }

    /// How many nodes of this node's owner were expelled since the secret was last replaced.
    pub fn expulsions(&self) -> usize {
        self.expelled_nodes()
            .filter(|member| !self.membership.is_outdated(member.id))
            .count()
    }

    fn expelled_nodes(&self) -> impl Iterator<Item = &Member> {
        self.membership
            .nodes_of(self.membership.me().owner())
            .filter(|member| member.is_expelled())
    }

    pub(super) fn key_generations(&self) -> KeyGenerations {
        let former = self
            .credentials
            .as_ref()
            .and_then(|credentials| credentials.node.former.as_ref());
        KeyGenerations {
            current: (self.owner_fingerprint(), self.expulsions()),
            former: former
                .map(|(network, _)| (network.key.fingerprint(), self.expelled_nodes().count())),
        }
    }
}
