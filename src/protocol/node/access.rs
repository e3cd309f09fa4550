//! An immutable snapshot of a node's access keys and members, and the checks of keys, shared links
//! and calling nodes against it. The runtime publishes the snapshot, so that any thread can
//! authenticate a request without the core.
//!
//! 1. A snapshot contains nothing that depends on the time. Checks of expiry take the time as an
//!    argument.
//! 2. A snapshot shares the ledger with the core. So the core has to copy the ledger to change it,
//!    and a comparison of two pointers finds every change.
//! 3. The part about members is made again only when its `Revision` has changed. Debug builds
//!    check that nothing else changes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::calls::Target;
use crate::membership::MAX_CHECKED_MEMBERS;
use crate::model::admission::NotAdmitted;
use crate::model::grant::ledger::{Ledger, LedgerEntry};
use crate::model::grant::link::SignedLink;
use crate::model::grant::stored_link::StoredLink;
use crate::model::grant::{Invalid, IssuedKey, KeyGeneration};
use crate::model::ids::{NodeId, PublicKey};
use crate::model::member::Member;
use crate::model::owner::OwnerId;
use crate::model::time::WallTime;
use crate::node::secret::KeyGenerations;
use crate::node::{Acceptance, Node};
use crate::store::Store;

/// The access keys and members that a node knew after one of its inputs. Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct AccessSnapshot {
    ledger: Arc<Ledger>,
    members: Arc<MemberAccess>,
}

/// The part of a snapshot that follows from the member list.
#[derive(Debug, PartialEq, Eq)]
struct MemberAccess {
    revision: Revision,
    is_closed: bool,
    /// An entry for each key that a member has or had. A key is named by the id made from it.
    callers: BTreeMap<NodeId, Result<Caller, NotAdmitted>>,
    /// The keys with which each member may sign links under the present secret.
    signers: BTreeMap<NodeId, Result<Vec<PublicKey>, Invalid>>,
    /// The owners that have a node which is not expelled, by name.
    owners: BTreeMap<String, OwnerId>,
    generations: KeyGenerations,
    /// See [`AccessSnapshot::knows_all_keys`].
    knows_all_keys: bool,
}

/// Stands for all changeable state from which a [`MemberAccess`] is made, and is cheap to compare.
#[derive(Debug, PartialEq, Eq)]
struct Revision {
    membership: u64,
    acceptance: Acceptance,
    is_expelled: bool,
    has_compared_ledger: bool,
}

/// What a member may do when it calls this node.
#[derive(Debug, PartialEq, Eq)]
struct Caller {
    is_trusted: bool,
    shares_secrets: bool,
    owner: Option<OwnerId>,
    /// See [`Node::account_of`].
    account: Option<NodeId>,
    /// Where to reach the member, if it belongs to this node's owner.
    own_target: Option<Target>,
}

impl AccessSnapshot {
    /// The access keys and revocations.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns whether this node has received the ledger of another node since its start, or has no
    /// node to ask. Until then it cannot tell a wrong credential from a new one.
    pub fn knows_all_keys(&self) -> bool {
        self.members.knows_all_keys
    }

    /// The fingerprint of the owner's key, and the number of expulsions under it. A secret that the
    /// owner's nodes share is exposed when either changes.
    pub fn key_generation(&self) -> KeyGeneration {
        self.members.generations.current
    }

    /// Returns whether the present secret has kept the keys and links of the one before it.
    pub fn keeps_earlier_keys(&self) -> bool {
        self.ledger
            .has_kept_generation_before(self.key_generation())
    }

    /// Returns whether an access key will end when the old secret leaves the configuration.
    pub fn ends_with_old_secret(&self, key: &IssuedKey) -> bool {
        let generations = &self.members.generations;
        generations.needs_old_secret(&self.ledger, key.generation())
    }

    fn is_exposed(&self, generation: KeyGeneration) -> bool {
        self.members
            .generations
            .is_exposed(&self.ledger, generation)
    }

    /// Checks that an access key from the ledger has not expired, and that no former member knows
    /// its secret. The caller checks the secret that the client presents.
    pub fn check_key(&self, key: &IssuedKey, now: WallTime) -> Result<(), Invalid> {
        let entry = self.ledger.entry(key.id);
        let until = entry.map_or(key.until, LedgerEntry::until);
        if now >= until {
            Err(Invalid::Expired(until))
        } else if self.is_exposed(key.generation()) {
            Err(Invalid::Exposed)
        } else {
            Ok(())
        }
    }

    /// Checks that a link has not expired, and that neither it nor its creator is revoked. The
    /// caller checks the rest.
    pub fn check_link(&self, token: &SignedLink, now: WallTime) -> Result<(), Invalid> {
        let until = token.contents.until;
        if now >= until {
            return Err(Invalid::Expired(until));
        }
        let is_revoked = self.ledger.is_revoked(token.id(), until)
            || self.ledger.is_revoked(token.contents.creator.id(), until);
        if is_revoked {
            Err(Invalid::Revoked)
        } else {
            Ok(())
        }
    }

    /// Checks that a stored link has not expired, that its creator is not revoked, and that no
    /// expelled node knows it. The caller checks the rest.
    pub fn check_stored_link(&self, link: &StoredLink, now: WallTime) -> Result<(), Invalid> {
        let creator = self.ledger.heir(link.creator.id());
        if now >= link.until {
            Err(Invalid::Expired(link.until))
        } else if self.ledger.is_revoked(creator, link.until) {
            Err(Invalid::Revoked)
        } else if self.is_exposed(link.generation) {
            Err(Invalid::Exposed)
        } else {
            Ok(())
        }
    }

    /// Returns the public keys with which `signer` may have signed shared links, or why its links
    /// are invalid on this node.
    pub fn signer_keys(&self, signer: NodeId) -> Result<Vec<PublicKey>, Invalid> {
        let mut keys = match self.members.signers.get(&signer) {
            Some(Ok(keys)) => keys.clone(),
            // The present secret has not admitted the signer, but may have kept its links.
            Some(Err(Invalid::Foreign)) | None => Vec::new(),
            Some(Err(why)) => return Err(*why),
        };
        let (fingerprint, _) = self.key_generation();
        for key in self.ledger.kept_keys_of(signer, fingerprint) {
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        if keys.is_empty() {
            return Err(Invalid::Foreign);
        }
        Ok(keys)
    }

    /// The owner of that name, if it has a node that is not expelled.
    pub fn owner_named(&self, name: &str) -> Option<OwnerId> {
        self.members.owners.get(name).copied()
    }

    /// Returns whether a member that this node knows has that key.
    pub fn is_member(&self, key: NodeId) -> bool {
        self.caller(key).is_ok()
    }

    /// Returns whether this node trusts the member with that key, or an error if no member has the
    /// key. An open network trusts every node.
    pub fn trusts(&self, key: NodeId) -> Result<bool, NotAdmitted> {
        if self.members.is_closed {
            Ok(self.caller(key)?.is_trusted)
        } else {
            Ok(true)
        }
    }

    /// Returns where to reach the member that has connected with `key`, if it belongs to this
    /// node's owner. With `for_secrets`, the member must also be allowed to know the owner's
    /// secrets.
    pub fn own_caller(&self, key: NodeId, for_secrets: bool) -> Option<Target> {
        let caller = self.caller(key).ok()?;
        if for_secrets && !caller.shares_secrets {
            return None;
        }
        caller.own_target.clone()
    }

    /// Returns the owner of the member with that key.
    pub fn owner_of(&self, key: NodeId) -> Option<OwnerId> {
        self.caller(key).ok()?.owner
    }

    /// The account of the member with that key: see [`Node::account_of`].
    pub fn account_of(&self, key: NodeId) -> Option<NodeId> {
        self.caller(key).ok()?.account
    }

    /// Looks up the member that calls with `key`, or returns why the key is not admitted.
    fn caller(&self, key: NodeId) -> Result<&Caller, NotAdmitted> {
        match self.members.callers.get(&key) {
            Some(Ok(caller)) => Ok(caller),
            Some(Err(why)) => Err(*why),
            None => Err(NotAdmitted::Uninvited),
        }
    }
}

impl<S: Store> Node<S> {
    /// Takes a snapshot of the access keys and members. This passes over all members.
    pub fn access(&self) -> AccessSnapshot {
        AccessSnapshot {
            ledger: Arc::clone(&self.ledger),
            members: Arc::new(self.member_access()),
        }
    }

    /// Returns the snapshot that replaces `previous`, which this core has taken earlier. Returns
    /// `None`, and copies nothing, if nothing has changed.
    pub fn access_if_changed(&self, previous: &AccessSnapshot) -> Option<AccessSnapshot> {
        if previous.members.revision != self.access_revision() {
            return Some(self.access());
        }
        debug_assert!(
            previous.members.signers.len() > MAX_CHECKED_MEMBERS
                || *previous.members == self.member_access(),
            "the revision must change with everything that a snapshot says about members"
        );

        // The core copies a shared ledger to change it, so an equal pointer means an equal ledger.
        if Arc::ptr_eq(&previous.ledger, &self.ledger) {
            return None;
        }
        Some(AccessSnapshot {
            ledger: Arc::clone(&self.ledger),
            members: Arc::clone(&previous.members),
        })
    }

    /// Returns a value that changes whenever the result of [`Self::member_access`] changes.
    fn access_revision(&self) -> Revision {
        Revision {
            membership: self.membership.revision(),
            acceptance: self.acceptance(),
            is_expelled: self.expelled.is_some(),
            has_compared_ledger: self.readiness.has_compared_ledger,
        }
    }

    /// Builds the part of an access snapshot that follows from the member list: the ids of the
    /// owners by name, the rights of each calling node, and the public keys that may sign shared
    /// links.
    fn member_access(&self) -> MemberAccess {
        let others = self.membership.others().map(|(member, _)| member);
        let members: Vec<&Member> = others.chain([self.membership.me()]).collect();

        let mut owners = BTreeMap::new();
        for member in &members {
            if let Some(name) = member.owner_name()
                && !member.is_expelled()
            {
                owners.entry(name.to_owned()).or_insert(member.owner());
            }
        }
        let callers = self
            .membership
            .caller_keys()
            .map(|key| (key, self.caller_with(key)))
            .collect();
        let signers = members
            .iter()
            .map(|member| (member.id, self.signer_keys(member)))
            .collect();

        MemberAccess {
            revision: self.access_revision(),
            is_closed: self.is_closed_network(),
            callers,
            signers,
            owners,
            generations: self.key_generations(),
            knows_all_keys: self.acceptance() != Acceptance::Pending && self.has_compared_ledger(),
        }
    }

    /// Returns the rights of the member that calls with `key`, or why the key is not admitted.
    fn caller_with(&self, key: NodeId) -> Result<Caller, NotAdmitted> {
        let id = self.member_with(key)?;
        let own_target = if self.membership.is_own(id) {
            self.membership.target(id)
        } else {
            None
        };
        Ok(Caller {
            is_trusted: self.membership.trusts(id),
            shares_secrets: self.membership.shares_secrets(id),
            owner: self.membership.owner_of(id),
            account: self.account_of(key),
            own_target,
        })
    }

    /// Returns the public keys with which `signer` may have signed shared links. Links are valid
    /// here only if their signer shares this node's secrets.
    fn signer_keys(&self, signer: &Member) -> Result<Vec<PublicKey>, Invalid> {
        if self.membership.shares_secrets(signer.id) {
            Ok(signer.admitted_keys().collect())
        } else if signer.is_expelled() {
            Err(Invalid::Exposed)
        } else {
            Err(Invalid::Foreign)
        }
    }
}
