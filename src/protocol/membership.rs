//! Cluster membership and the failure detector, based on SWIM with the Lifeguard extensions.
//!
//! A member that this node can reach neither directly nor through other members ([`probing`])
//! becomes suspect. It refutes the suspicion with a higher incarnation number, or is declared dead
//! when the suspicion times out. As in Lifeguard, that timeout depends on how many nodes suspect
//! the member ([`suspicion`]) and on this node's own health (`health`). A member is also declared
//! dead if another node answers at its address, unless it has relays ([`reachability`]).
//!
//! Nodes gossip **claims**, each of which states a member's address, incarnation and state.
//! [`crate::model::member`] defines when one claim overrides another.
//!
//! 1. Only a node itself increases its incarnation, and it announces the new number only after it
//!    is durable.
//! 2. A claim about another node is replaced only by a claim that overrides it. As an exception, a
//!    suspicion also ends when this node receives a message from the suspect.
//! 3. Once a member has answered a call, only an operator can remove ("forget") it. Members that
//!    are dead or have left are retried forever, with backoff. Forgotten members stay in the list
//!    as tombstones, so that a peer's older list cannot bring them back.
//! 4. Nodes compare member lists by a hash (the fingerprint). It covers each member's id, address
//!    and incarnation, and whether the member is live, dead, left or forgotten. Suspicions are
//!    temporary, so they are neither in the fingerprint nor on disk.
//! 5. The cost of periodic and per-message work is not proportional to the number of members.
//! 6. The revision grows whenever a claim changes, or an address turns out to be another node's or
//!    the member's own again. Other parts of the node cache what they derive from the list until
//!    then.
//!
//! This file holds the list itself. `claims` merges claims into it, `incarnation` maintains this
//! node's own claim, `detector` handles suspicions, and `comparison` decides how much of the list
//! two nodes exchange.

mod absent;
mod acquaintance;
pub(crate) mod allowance;
mod claims;
pub(crate) mod clocks;
mod comparison;
pub(crate) mod contacts;
mod detector;
pub mod duplicates;
pub(crate) mod health;
mod incarnation;
pub(crate) mod incidents;
pub mod lan;
#[cfg(test)]
mod laws;
mod live;
mod network;
pub(crate) mod pings;
pub mod probing;
pub mod reachability;
mod retry;
pub mod suspicion;
mod trust;
mod unproven;

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use self::absent::Absent;
use self::acquaintance::Acquaintance;
pub use self::claims::Merged;
pub use self::comparison::RECENT;
use self::comparison::{Comparison, hash_of};
pub use self::detector::{Doubt, Heard};
use self::health::LocalHealth;
use self::live::Live;
use self::pings::Pings;
use self::suspicion::Suspected;
use self::unproven::Unproven;
use crate::calls::Target;
use crate::model::ids::NodeId;
use crate::model::item::ItemHasher;
use crate::model::member::{Member, MemberState};
use crate::model::time::Instant;
use crate::schedule::Schedule;

/// The maximum number of other members. In a full list, a new member replaces one that has never
/// answered (see `acquaintance`), if there is one.
pub const MAX_MEMBERS: usize = crate::wire::MAX_MEMBERS - 1;
/// Checks that visit every member run after each input only if there are at most this many members.
pub(crate) const MAX_CHECKED_MEMBERS: usize = 32;

/// What this node knows of another member.
#[derive(Debug, Clone)]
struct Peer {
    member: Member,
    /// The hash that this member contributes to the fingerprint.
    hash: u64,
    /// When the latest message from the member arrived.
    last_heard: Option<Instant>,
    /// Another node has answered at the member's address, so there is no use in calling it.
    address_taken: bool,
    /// The latest call to the member has failed.
    is_silent: bool,
    suspicion: Option<Suspected>,
    /// When the member was last notified that it is believed dead, left or forgotten.
    notified: Option<Instant>,
}

impl Peer {
    fn new(member: Member, hash: u64) -> Self {
        Self {
            member,
            hash,
            last_heard: None,
            address_taken: false,
            is_silent: false,
            suspicion: None,
            notified: None,
        }
    }
}

/// The member list of a node.
#[derive(Debug)]
pub struct Membership {
    me: Member,
    peers: BTreeMap<NodeId, Peer>,
    live: Live,
    /// The live members that this node trusts, in a closed network.
    trusted: Live,
    /// Maps the id made from a member's later key to the member's id, which is made from its first
    /// key.
    rotated: BTreeMap<NodeId, NodeId>,
    acquaintance: Acquaintance,
    unproven: Unproven,
    absent: Absent,
    /// When each suspect is declared dead.
    deaths: Schedule<NodeId>,
    /// When this node next calls each suspect that has failed one of its own probes.
    suspect_calls: Schedule<NodeId>,
    /// When each claim changed, for those that changed within [`RECENT`].
    recent: Schedule<NodeId>,
    comparison: Comparison,
    /// The health of this node itself.
    pub(crate) health: LocalHealth,
    /// The members that this node pings, because a client waits or has waited for them.
    pub(crate) pings: Pings,
    /// Members that are about to be expelled: they have to give up their votes first.
    pub(crate) vacating: BTreeSet<NodeId>,
    /// The zones that the members have named in their offers.
    pub(crate) zones: BTreeMap<NodeId, String>,
    /// The nodes whose offers say that an operator drains them. This node may be among them.
    pub(crate) draining: BTreeSet<NodeId>,
    /// The greatest incarnation that this node has chosen. It is greater than that of `me` only
    /// while it is being written to the disk.
    chosen_incarnation: u64,
    /// Sum of the hashes of all claims, this node's included.
    fingerprint: u64,
    /// See [`Self::revision`].
    revision: u64,
    hasher: ItemHasher,
}

impl Membership {
    /// Creates the list of a node that knows `members` from an earlier run.
    pub fn new(me: Member, members: Vec<Member>, hasher: ItemHasher, now: Instant) -> Self {
        let mut membership = Self {
            peers: BTreeMap::new(),
            live: Live::default(),
            trusted: Live::default(),
            rotated: BTreeMap::new(),
            acquaintance: Acquaintance::default(),
            unproven: Unproven::default(),
            absent: Absent::default(),
            deaths: Schedule::default(),
            suspect_calls: Schedule::default(),
            recent: Schedule::default(),
            comparison: Comparison::new(now),
            health: LocalHealth::default(),
            pings: Pings::default(),
            vacating: BTreeSet::new(),
            zones: BTreeMap::new(),
            draining: BTreeSet::new(),
            chosen_incarnation: me.incarnation,
            fingerprint: hash_of(&hasher, &me),
            revision: 0,
            me,
            hasher,
        };
        for member in members {
            let id = member.id;
            membership.accept_claim(member, now);
            membership.acquaintance.on_met(id);
        }
        // Members from an earlier run do not count as recent changes.
        membership.recent = Schedule::default();
        membership
    }

    /// Returns this node's own claim.
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// Returns all members, this node included.
    pub fn list(&self) -> Vec<Member> {
        std::iter::once(&self.me)
            .chain(self.peers.values().map(|peer| &peer.member))
            .cloned()
            .collect()
    }

    /// Returns all other members, each with the time of its latest message.
    pub fn others(&self) -> impl Iterator<Item = (&Member, Option<Instant>)> {
        self.peers
            .values()
            .map(|peer| (&peer.member, peer.last_heard))
    }

    /// Returns the current claim about a member, which may be this node.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        if id == self.me.id {
            Some(&self.me)
        } else {
            self.peers.get(&id).map(|peer| &peer.member)
        }
    }

    /// Returns the number of other members that are live.
    pub fn live_count(&self) -> usize {
        self.live.len()
    }

    /// Returns where to call a member, or `None` if it is unknown or another node has its address.
    pub fn target(&self, id: NodeId) -> Option<Target> {
        let peer = self.peers.get(&id).filter(|peer| !peer.address_taken)?;
        Some(peer.member.target())
    }

    /// Returns whether a member is known and live.
    pub fn is_live(&self, id: NodeId) -> bool {
        self.live.contains(id)
    }

    /// Returns a number that grows whenever the result of [`Self::member`] or [`Self::target`]
    /// changes for any node. Unlike the fingerprint, it covers keys and suspicions, and means
    /// nothing to other nodes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Updates the fingerprint and the revision when a claim is added, replaced or removed. The
    /// hash of a claim that does not exist is 0.
    fn on_claim_changed(&mut self, old_hash: u64, new_hash: u64) {
        self.fingerprint = self
            .fingerprint
            .wrapping_sub(old_hash)
            .wrapping_add(new_hash);
        self.revision += 1;
    }

    /// Returns the number of other members that are live and have answered this node.
    pub fn met_count(&self) -> usize {
        self.acquaintance.met().len()
    }

    /// Returns whether a member has answered a call at its current address.
    pub fn has_met(&self, id: NodeId) -> bool {
        self.peers.contains_key(&id) && self.acquaintance.has_met(id)
    }

    /// Returns whether a message from the member has arrived since this node started.
    pub fn has_heard(&self, id: NodeId) -> bool {
        self.peers
            .get(&id)
            .is_some_and(|peer| peer.last_heard.is_some())
    }

    /// Records that a member has answered a call at its address. If it was unverified until now,
    /// returns its claim, which the caller must persist.
    pub fn on_met(&mut self, id: NodeId) -> Option<Member> {
        if !self.peers.contains_key(&id) {
            return None;
        }
        let was_unverified = self.acquaintance.on_met(id);
        if was_unverified { self.claim(id) } else { None }
    }

    /// Returns the earliest time at which a timer of the membership expires.
    pub fn deadline(&self) -> Option<Instant> {
        let timers = [
            self.deaths.first(),
            self.suspect_calls.first(),
            self.absent.deadline(),
            self.pings.deadline(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Picks a random live member for the next exchange. At least half of the picks are trusted
    /// members, however many nodes the guests have.
    pub fn pick(&self, rng: &mut ChaCha8Rng) -> Option<NodeId> {
        let has_trusted = !self.trusted.is_empty();
        let has_untrusted = self.trusted.len() < self.live.len();
        if has_trusted && has_untrusted && rng.random() {
            self.trusted.draw_one(rng)
        } else {
            self.acquaintance.next(rng)
        }
    }

    /// Picks up to `count` different live members that can be called, in random order, and none
    /// that is in `except`. The cost depends on `count`, not on the number of members.
    pub fn pick_some(&self, count: usize, except: &[NodeId], rng: &mut ChaCha8Rng) -> Vec<NodeId> {
        self.acquaintance
            .draw(count, except, rng)
            .into_iter()
            .filter(|id| self.target(*id).is_some())
            .collect()
    }

    /// Asserts the invariants. This runs after every input, so it visits each member only if there
    /// are few.
    pub fn check(&self) {
        assert!(
            self.peers.len() <= MAX_MEMBERS,
            "the number of members must not exceed MAX_MEMBERS"
        );
        assert!(
            self.live.len() + self.absent.len() <= self.peers.len(),
            "a member must not be both live and absent"
        );
        assert!(
            self.suspect_calls.len() <= self.deaths.len(),
            "only suspect members may have a call scheduled"
        );
        assert!(
            self.recent.len() <= self.peers.len(),
            "recent changes must refer to known members"
        );
        self.live.check();
        self.acquaintance.check(self.live.len());
        if self.peers.len() <= MAX_CHECKED_MEMBERS {
            self.check_each();
        }
    }

    /// Asserts the invariants of each member, and recomputes the fingerprint.
    pub fn check_each(&self) {
        assert!(
            !self.peers.contains_key(&self.me.id),
            "a node must not list itself as a peer"
        );
        let mut fingerprint = hash_of(&self.hasher, &self.me);
        for (id, peer) in &self.peers {
            self.check_peer(*id, peer);
            fingerprint = fingerprint.wrapping_add(peer.hash);
        }
        assert_eq!(
            fingerprint, self.fingerprint,
            "the fingerprint must equal the sum of the members' hashes"
        );
    }

    /// Asserts that a member is in exactly the lists and schedules that its state calls for.
    fn check_peer(&self, id: NodeId, peer: &Peer) {
        let state = peer.member.state;
        let is_suspect = state == MemberState::Suspect;
        assert_eq!(
            self.deaths.contains(id),
            is_suspect,
            "a member has a timeout iff it is suspect"
        );
        assert_eq!(
            peer.suspicion.is_some(),
            is_suspect,
            "suspicion state must exist for exactly the suspect members"
        );
        assert!(
            !self.suspect_calls.contains(id) || is_suspect,
            "only suspect members may have a call scheduled"
        );
        assert_eq!(
            self.live.contains(id),
            state.is_live(),
            "the live list must contain exactly the live members"
        );
        let is_down = matches!(state, MemberState::Dead | MemberState::Left);
        assert_eq!(
            self.absent.contains(id),
            is_down && !peer.address_taken,
            "a member must be retried if and only if it is down and its address is not reused"
        );
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::model::ids::PublicKey;

    pub(super) fn member(n: u8, incarnation: u64, state: MemberState) -> Member {
        let key = PublicKey([n; 32]);
        Member {
            id: NodeId::from_public_key(&key.0),
            address: format!("http://127.0.0.1:{n}"),
            incarnation,
            state,
            key,
            proof: None,
        }
    }

    pub(super) fn alone() -> Membership {
        knowing(vec![])
    }

    pub(super) fn knowing(members: Vec<Member>) -> Membership {
        Membership::new(
            member(1, 1, MemberState::Alive),
            members,
            ItemHasher::new("x"),
            Instant(0),
        )
    }

    pub(super) const SECOND: u64 = 1_000_000;

    #[test]
    fn picks_are_live_different_and_none_of_the_excepted() {
        let mut list = alone();
        let others: Vec<Member> = (2..10)
            .map(|n| {
                member(
                    n,
                    1,
                    if n == 9 {
                        MemberState::Dead
                    } else {
                        MemberState::Alive
                    },
                )
            })
            .collect();
        list.merge(others.clone(), Instant(0));
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut ids = list.pick_some(100, &[others[0].id], &mut rng);
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), 6);
        assert!(!ids.contains(&others[0].id) && !ids.contains(&others[7].id));
    }
}
