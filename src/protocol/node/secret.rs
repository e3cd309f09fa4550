//! Verifies claims while the network secret is replaced, and afterwards.
//!
//! The configuration has the new secret, and for a while the old one too. A member that only the
//! old key has admitted is **outdated**.
//!
//! 1. The old key counts only for outdated members that this node already knew. It admits nobody
//!    and expels nobody.
//! 2. An admission by the new key replaces whatever was said of that member under the old one.
//! 3. An outdated member gets no access key and no key of a certificate.
//! 4. Without the old secret, outdated members are strangers: they lose their votes, and the access
//!    keys that they knew are invalid, unless the change was routine and the ledger keeps them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::model::admission::NodeCredentials;
use crate::model::grant::KeyGeneration;
use crate::model::grant::ledger::{Ledger, MAX_KEPT, OutgoingSecret};
use crate::model::grant::stored_link::LinkKey;
use crate::model::ids::NodeId;
use crate::model::member::Member;
use crate::node::Node;
use crate::store::Store;

/// The latest generations of access keys and links.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyGenerations {
    pub(super) current: KeyGeneration,
    /// The latest generation under the old secret, while the configuration still has that secret.
    former: Option<KeyGeneration>,
}

impl KeyGenerations {
    /// Returns whether a former member may know a secret, such as an access key, that was issued in
    /// `generation`.
    ///
    /// It is exposed if a further node has been expelled since, or if its owner's key is no longer
    /// configured. But a generation that the `ledger` keeps shares the fate of its successor.
    pub(super) fn is_exposed(&self, ledger: &Ledger, mut generation: KeyGeneration) -> bool {
        let (current_key, current_expulsions) = self.current;
        // Only a node that misbehaves can make the successors form a circle.
        for _ in 0..MAX_KEPT {
            let (owner_key, expulsions) = generation;
            if owner_key == current_key {
                return expulsions < current_expulsions;
            }
            if ledger.has_ended(generation) {
                return true;
            }
            if let Some((former_key, former_expulsions)) = self.former
                && owner_key == former_key
            {
                return expulsions < former_expulsions;
            }
            match ledger.generation_after(generation) {
                Some(successor) => generation = successor,
                None => return true,
            }
        }
        true
    }

    /// Returns whether `generation` is valid now, and only because the configuration still has the
    /// old secret.
    pub(super) fn needs_old_secret(&self, ledger: &Ledger, generation: KeyGeneration) -> bool {
        let afterwards = Self {
            current: self.current,
            former: None,
        };
        !self.is_exposed(ledger, generation) && afterwards.is_exposed(ledger, generation)
    }
}

/// Describes the secret that has admitted a node with these `credentials`, for the start at which
/// the node gets a new one. `claims` are those on its disk.
pub fn outgoing_secret(credentials: &NodeCredentials, claims: Vec<Member>) -> OutgoingSecret {
    let admission = &credentials.admission;
    let me = NodeId::from_public_key(&credentials.first.0);
    let own_keys = credentials.keys().skip(admission.rotations);
    let mut signers: BTreeSet<_> = own_keys.map(|key| (me, key)).collect();
    let mut expelled = Vec::new();
    for claim in claims {
        let Some(member) = still_admitted(credentials, claim) else {
            continue;
        };
        if member.owner() != admission.owner() || member.authority() != Some(admission.authority) {
            continue;
        }
        if member.is_expelled() {
            expelled.push(member.id);
        } else {
            signers.extend(member.admitted_keys().map(|key| (member.id, key)));
        }
    }
    let owner_key = credentials.owner_key();
    OutgoingSecret {
        fingerprint: credentials.owner_fingerprint(),
        expelled,
        signers,
        link_key: owner_key.map(|key| LinkKey::of(&key.secret())),
    }
}

/// Returns the claim of a member that was read from the disk, if the network's present key or its
/// still configured old key has admitted that member. Returns `None` otherwise.
pub(super) fn still_admitted(credentials: &NodeCredentials, stored: Member) -> Option<Member> {
    if stored.authority() == Some(credentials.admission.authority) {
        return Some(stored);
    }

    // The claim may carry a second admission, by the present key.
    let readmitted = stored.without_expulsion().facing(credentials.network);
    if !stored.is_expelled() && readmitted.is_proven(credentials.network, None) {
        return Some(readmitted);
    }

    // The old key counts for as long as the configuration has the old secret.
    let (_, former_admission) = credentials.former.as_ref()?;
    (stored.authority() == Some(former_admission.authority)).then_some(stored)
}

impl<S: Store> Node<S> {
    /// Returns `claim` with the admission in front that this node can verify. While the secret is
    /// being replaced, a claim may carry one admission for each key of the network.
    pub(super) fn with_own_admission_first(&self, claim: Member) -> Member {
        match self.network() {
            Some(network) => claim.facing(network),
            None => claim,
        }
    }

    /// Returns whether all signatures of a claim are valid. The claim must have passed through
    /// [`Self::with_own_admission_first`].
    ///
    /// While the network's key is being replaced, a member is *outdated* if only the old key has
    /// admitted it.
    pub(super) fn is_proven(&self, claim: &Member) -> bool {
        let Some(credentials) = &self.credentials else {
            return false;
        };
        let network = credentials.node.network;
        let known = self.membership.member(claim.id);
        if !self.membership.is_outdated(claim.id) {
            return claim.is_proven(network, known);
        }

        // An admission by the new key replaces the known claim, but must keep its owner.
        if self.membership.readmits(claim) {
            let has_same_owner = known.is_some_and(|known| known.owner() == claim.owner());
            return has_same_owner && claim.is_proven(network, None);
        }

        // The old key still proves the claims of an outdated member, but only the new key can expel
        // it.
        let Some((former_network, _)) = &credentials.node.former else {
            return false;
        };
        claim.without_expulsion().is_proven(*former_network, known)
            && claim
                .expulsion()
                .is_none_or(|expulsion| expulsion.holds(network, claim))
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

    /// Notes in the ledger what the expulsion of `member` has ended, if only the old secret has
    /// admitted that member. The member list forgets such an expulsion with the old secret, and a
    /// routine change would then keep the keys that the member knows. Returns the changed ledger.
    pub(super) fn note_outdated_expulsion(&mut self, member: &Member) -> Option<Arc<Ledger>> {
        let (former_key, _) = self.key_generations().former?;
        let is_own = member.owner() == self.membership.me().owner();
        if !is_own || !self.membership.is_outdated(member.id) {
            return None;
        }
        let expelled: Vec<NodeId> = self.expelled_nodes().map(|node| node.id).collect();
        Arc::make_mut(&mut self.ledger).note_expulsions(former_key, &expelled);
        Some(Arc::clone(&self.ledger))
    }

    fn expelled_nodes(&self) -> impl Iterator<Item = &Member> {
        self.membership
            .nodes_of(self.membership.me().owner())
            .filter(|member| member.is_expelled())
    }

    /// Returns the generation that an access key must have to be valid, under the network's present
    /// secret and under the old one if that is still configured.
    pub(super) fn key_generations(&self) -> KeyGenerations {
        let mut generations = KeyGenerations {
            current: (self.owner_fingerprint(), self.expulsions()),
            former: None,
        };
        if let Some(credentials) = &self.credentials
            && let Some((former_network, _)) = &credentials.node.former
        {
            let expulsions = self.expelled_nodes().count();
            generations.former = Some((former_network.key.fingerprint(), expulsions));
        }
        generations
    }
}
