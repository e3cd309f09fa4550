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

mod absent;
mod acquaintance;
pub(crate) mod allowance;
pub(crate) mod clocks;
pub(crate) mod contacts;
pub mod duplicates;
pub(crate) mod health;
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
use std::time::Duration;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use self::absent::Absent;
use self::acquaintance::Acquaintance;
use self::health::LocalHealth;
use self::live::Live;
use self::pings::Pings;
use self::retry::INITIAL_BACKOFF;
use self::suspicion::{SHORTEST_SUSPICION, Suspected};
use self::unproven::Unproven;
use crate::calls::Target;
use crate::io::ForgetError;
use crate::model::admission::{Credentials, Expulsion, Scope};
use crate::model::ids::NodeId;
use crate::model::item::ItemHasher;
use crate::model::member::{Member, MemberState, Suspicion};
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};
use crate::schedule::Schedule;

/// How often a node calls a member that it suspects from its own experience.
const CALL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a member that is believed dead and still speaks is told so.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// When fingerprints differ, nodes exchange the claims that changed no longer ago than this.
pub const RECENT: Duration = Duration::from_secs(60);
/// If lists still differ after so many exchanges of recent changes in a row, with any peers, whole
/// lists are exchanged.
const APART_FOR_ALL: u8 = 3;
/// Whole lists are exchanged at most this often, so that two nodes that can never agree do not do
/// it all the time.
const ALL_INTERVAL: Duration = RECENT;
/// Most members kept. Beyond it a newcomer takes the place of one that never answered
/// (`acquaintance`), if there is one.
pub const MAX_MEMBERS: usize = crate::wire::MAX_MEMBERS - 1;
/// Up to so many members, all of them are checked after every input. With more, the checks that
/// walk over all are skipped.
pub(crate) const MAX_WALKED: usize = 32;

/// What this node knows of another one.
#[derive(Debug, Clone)]
struct Peer {
    member: Member,
    /// Its hash in the fingerprint.
    hash: u64,
    last_heard: Option<Instant>,
    /// The address answered with another id, so there is no use in calling it.
    address_taken: bool,
    /// The latest call to it has failed.
    is_silent: bool,
    suspicion: Option<Suspected>,
    /// When it was last told that it is believed dead, left or forgotten.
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

/// What a merge of claims changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// Members that are new or whose claim was replaced. They must be persisted, and told to
    /// others.
    pub changed: Vec<Member>,
    /// Members that this node or others suspected, and that a greater incarnation proved alive.
    pub cleared: usize,
    /// The incarnation to raise to, if a claim called this node suspect, dead or gone, or named an
    /// incarnation it never had.
    pub refute: Option<u64>,
}

/// What a suspicion changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// Nothing: the suspicion is known or outdated, or its member is dead or unknown.
    Known,
    /// The member is suspect from now on.
    Raised,
    /// The member was suspect before, and has less time now.
    Confirmed,
    /// It is about this node, which lives: the incarnation to raise to.
    Mine(Option<u64>),
}

/// What a sign of life means.
#[derive(Debug, PartialEq, Eq)]
pub enum Heard {
    /// Nothing new, or nothing that the member must be told now.
    Usual,
    /// It was suspect, and this node trusts it again. Unless it speaks from a later run, it should
    /// be told of the suspicion, so that it refutes it everywhere.
    Recovered(Option<Suspicion>),
    /// It is believed dead, left or forgotten and should be told, so that it raises its
    /// incarnation.
    Mistaken,
}

/// The member list of a node.
#[derive(Debug)]
pub struct Membership {
    me: Member,
    peers: BTreeMap<NodeId, Peer>,
    live: Live,
    /// The live members that this node trusts, in a closed network.
    trusted: Live,
    /// The members that have replaced their first keys, by the ids made from later ones.
    rotated: BTreeMap<NodeId, NodeId>,
    acquaintance: Acquaintance,
    unproven: Unproven,
    absent: Absent,
    /// When each suspect is declared dead.
    deaths: Schedule<NodeId>,
    /// When this node next calls each member that it suspects from its own experience.
    calls: Schedule<NodeId>,
    /// For each claim that changed within [`RECENT`], when it did.
    recent: Schedule<NodeId>,
    /// Whether this node has merged another node's whole list in this run, or met a node with the
    /// same list.
    complete: bool,
    /// How often in a row recent changes were exchanged and the lists still differed.
    apart: u8,
    /// Whole lists are not exchanged again before this time.
    next_all: Instant,
    /// The health of this node itself.
    pub(crate) health: LocalHealth,
    /// The members that this node pings, because a client waits or has waited for them.
    pub(crate) pings: Pings,
    /// Members that are about to be expelled: they have to give up their votes first.
    pub(crate) vacating: BTreeSet<NodeId>,
    /// The zones that the members have named in their offers.
    pub(crate) zones: BTreeMap<NodeId, String>,
    /// The greatest incarnation asked to be persisted. It is greater than that of `me` only while
    /// the disk works on it.
    refuted: u64,
    /// Sum of the hashes of all claims, this node's included.
    fingerprint: u64,
    /// See [`Self::revision`].
    revision: u64,
    hasher: ItemHasher,
}

impl Membership {
    /// For a node that knows `members` from an earlier run.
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
            calls: Schedule::default(),
            recent: Schedule::default(),
            complete: false,
            apart: 0,
            next_all: now,
            health: LocalHealth::default(),
            pings: Pings::default(),
            vacating: BTreeSet::new(),
            zones: BTreeMap::new(),
            refuted: me.incarnation,
            fingerprint: hash_of(&hasher, &me),
            revision: 0,
            me,
            hasher,
        };
        for member in members {
            let id = member.id;
            membership.take(member, now);
            membership.acquaintance.on_met(id);
        }
        // Members known from before are no news.
        membership.recent = Schedule::default();
        membership
    }

    /// This node.
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// All members, this node included.
    pub fn list(&self) -> Vec<Member> {
        std::iter::once(&self.me)
            .chain(self.peers.values().map(|peer| &peer.member))
            .cloned()
            .collect()
    }

    /// All other members, with when they were last heard.
    pub fn others(&self) -> impl Iterator<Item = (&Member, Option<Instant>)> {
        self.peers
            .values()
            .map(|peer| (&peer.member, peer.last_heard))
    }

    /// The claim held about a member, or this node.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        if id == self.me.id {
            Some(&self.me)
        } else {
            self.peers.get(&id).map(|peer| &peer.member)
        }
    }

    /// The claim about a member as this node tells it to others: without suspicions, which are sent
    /// separately.
    pub fn claim(&self, id: NodeId) -> Option<Member> {
        let member = self.member(id)?;
        Some(Member {
            state: if member.state.is_live() {
                MemberState::Alive
            } else {
                member.state
            },
            ..member.clone()
        })
    }

    /// How many other members are live.
    pub fn live_count(&self) -> usize {
        self.live.len()
    }

    /// Where to reach a member; `None` if its address is known to be another node's.
    pub fn target(&self, id: NodeId) -> Option<Target> {
        let peer = self.peers.get(&id).filter(|peer| !peer.address_taken)?;
        Some(peer.member.target())
    }

    /// Whether a member is known and live.
    pub fn is_live(&self, id: NodeId) -> bool {
        self.live.contains(id)
    }

    /// The fingerprint that exchanges compare. It is the sum of the claims' hashes, because their
    /// order does not matter.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// A number that grows whenever the result of [`Self::member`] or [`Self::target`] changes for
    /// any node. Unlike the fingerprint, it covers keys and suspicions, and means nothing to other
    /// nodes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Merges the claims of another node. Suspicions come by [`Self::doubt`], with the name of the
    /// node that has them.
    pub fn merge(&mut self, claims: Vec<Member>, now: Instant) -> Merged {
        let mut merged = Merged::default();
        claims
            .into_iter()
            .for_each(|claim| self.merge_one(claim, now, &mut merged));
        merged
    }

    /// Merges one claim, and adds to `merged` what it changed.
    pub(crate) fn merge_one(&mut self, claim: Member, now: Instant, merged: &mut Merged) {
        if claim.id == self.me.id {
            merged.refute = self.refute(&claim).or(merged.refute);
            return;
        }
        let raised = is_planted(Bug::RaisedByAnother) && claim.state == MemberState::Dead;
        let claim = if raised {
            Member {
                incarnation: claim.incarnation + 1,
                state: MemberState::Alive,
                ..claim
            }
        } else {
            claim
        };
        let suspected = self.deaths.contains(claim.id);
        if let Some(changed) = self.take(claim, now) {
            merged.cleared += usize::from(suspected && changed.state.is_live());
            merged.changed.push(changed);
        }
    }

    /// The incarnation to raise to, if a claim about this node is wrong.
    fn refute(&mut self, claim: &Member) -> Option<u64> {
        if !self.denies(claim) {
            return None;
        }
        self.refuted =
            self.refuted.max(claim.incarnation) + u64::from(!is_planted(Bug::RefutationNotRaised));
        Some(self.refuted)
    }

    /// Whether a claim about this node is wrong, and not about an earlier run. A claim that the
    /// incarnation on its way to the disk already refutes needs no second refutation.
    pub(crate) fn denies(&self, claim: &Member) -> bool {
        let wrong = claim.state > self.me.state || claim.address != self.me.address;
        claim.incarnation > self.me.incarnation.max(self.refuted)
            || claim.incarnation == self.me.incarnation.max(self.refuted) && wrong
    }

    /// Takes a claim over, without its suspicion, if it replaces the one held.
    fn take(&mut self, claim: Member, now: Instant) -> Option<Member> {
        let state = if claim.state.is_live() {
            MemberState::Alive
        } else {
            claim.state
        };
        let claim = Member { state, ..claim };
        match self.peers.get(&claim.id) {
            Some(peer) if !claim.overrides(&peer.member) && !self.readmits(&claim) => return None,
            Some(peer) if claim.address == peer.member.address => {}
            held => {
                if held.is_none() && self.peers.len() >= MAX_MEMBERS {
                    self.drop_member(self.acquaintance.makes_way(claim.id)?);
                }
                self.acquaintance.on_stranger(claim.id);
            }
        }
        self.believe(claim.clone(), now);
        Some(claim)
    }

    /// Removes a member as if this node had never heard of it.
    fn drop_member(&mut self, id: NodeId) {
        let Some(peer) = self.peers.remove(&id) else {
            return;
        };
        self.revision += 1;
        self.fingerprint = self.fingerprint.wrapping_sub(peer.hash);
        self.live.remove(id);
        self.trusted.remove(id);
        self.acquaintance.remove(id);
        self.absent.remove(id);
        self.deaths.remove(id);
        self.calls.remove(id);
        self.recent.remove(id);
        self.pings.end(id);
    }

    /// How many others are live and have answered this node.
    pub fn met_count(&self) -> usize {
        self.acquaintance.met().len()
    }

    /// Whether a member has answered at the address that is known of it.
    pub fn has_met(&self, id: NodeId) -> bool {
        self.peers.contains_key(&id) && self.acquaintance.has_met(id)
    }

    /// Whether a message of that member has come since this node's start.
    pub fn has_heard(&self, id: NodeId) -> bool {
        self.peers
            .get(&id)
            .is_some_and(|peer| peer.last_heard.is_some())
    }

    /// A member answered at its address. Returns the claim about it if that goes to the disk from
    /// now on.
    pub fn on_met(&mut self, id: NodeId) -> Option<Member> {
        let is_news = self.peers.contains_key(&id) && self.acquaintance.on_met(id);
        is_news.then(|| self.claim(id)).flatten()
    }

    /// Whether this node may call that address now. It always may if the member has answered there,
    /// or is trusted and has signed it.
    pub fn may_call(&mut self, target: &Target, is_callback: bool) -> bool {
        let is_proven = |id: NodeId| {
            (self.has_met(id) || self.trusted.contains(id))
                && self
                    .peers
                    .get(&id)
                    .is_some_and(|peer| peer.member.address == target.address)
        };
        // A hidden member fails its first calls. That must delay neither its callback nor the calls
        // through its relays.
        let is_relayed = || {
            target
                .id
                .and_then(|id| self.member(id))
                .is_some_and(|member| !member.relays().is_empty())
        };
        if target.id.is_some_and(is_proven) {
            return true;
        }
        let route = if is_callback {
            "callback "
        } else if is_relayed() {
            "relayed "
        } else {
            ""
        };
        self.unproven.admits(&format!("{route}{}", target.address))
    }

    /// Time has passed.
    pub fn pass(&mut self, now: Instant) {
        self.unproven.pass(now);
    }

    /// Replaces the claim held about a member, ends any suspicion, and puts the member into the
    /// lists of its new state.
    fn believe(&mut self, claim: Member, now: Instant) {
        self.revision += 1;
        let id = claim.id;
        let state = claim.state;
        if claim.key_id() != id {
            self.rotated.insert(claim.key_id(), id);
        }
        let hash = hash_of(&self.hasher, &claim);
        let before = self.peers.get(&id).map(|peer| peer.hash);
        self.fingerprint = self
            .fingerprint
            .wrapping_sub(before.unwrap_or(0))
            .wrapping_add(hash);
        let peer = self
            .peers
            .entry(id)
            .or_insert_with(|| Peer::new(claim.clone(), hash));
        peer.address_taken &=
            claim.address == peer.member.address && claim.incarnation == peer.member.incarnation;
        if !state.is_live() || claim.incarnation > peer.member.incarnation {
            self.pings.end(id);
        }
        (peer.member, peer.hash) = (claim, hash);
        peer.suspicion = None;
        let last_heard = peer.last_heard;
        let taken = peer.address_taken;
        self.deaths.remove(id);
        self.calls.remove(id);
        self.absent.remove(id);
        self.acquaintance.on_state(id, state.is_live());
        if state.is_live() {
            self.live.insert(id);
            if self.me.proof.is_some() && self.trusts(id) {
                self.trusted.insert(id);
            }
        } else {
            self.trusted.remove(id);
            self.live.remove(id);
            if state != MemberState::Forgotten && !taken {
                self.absent.enter(id, last_heard, now + INITIAL_BACKOFF);
            }
        }
        if before != Some(hash) {
            self.recent.set(id, now);
            self.forget_news(now);
        }
    }

    fn forget_news(&mut self, now: Instant) {
        while self.recent.first().is_some_and(|at| now.since(at) > RECENT) {
            self.recent.pop_due(now);
        }
    }

    /// Changes only the state in the claim held about a member.
    fn believe_state(&mut self, id: NodeId, state: MemberState, now: Instant) -> Option<Member> {
        let claim = Member {
            state,
            ..self.peers.get(&id)?.member.clone()
        };
        self.believe(claim.clone(), now);
        Some(claim)
    }

    /// A message came from `id`. That is a sign of life, unless it is from an earlier run.
    ///
    /// A suspect is trusted again at once. A member that was declared dead stays so until it raises
    /// its incarnation.
    pub fn on_heard(&mut self, id: NodeId, incarnation: u64, now: Instant) -> Heard {
        let Some(peer) = self
            .peers
            .get_mut(&id)
            .filter(|peer| incarnation >= peer.member.incarnation)
        else {
            return Heard::Usual;
        };
        peer.last_heard = Some(now);
        if peer.address_taken {
            peer.address_taken = false;
            self.revision += 1;
        }
        self.pings.end(id);
        let state = peer.member.state;
        let same_generation = incarnation == peer.member.incarnation;
        match state {
            MemberState::Alive => Heard::Usual,
            MemberState::Suspect => {
                let by = peer
                    .suspicion
                    .as_ref()
                    .and_then(Suspected::one)
                    .unwrap_or(self.me.id);
                let suspicion = Suspicion {
                    id,
                    incarnation: peer.member.incarnation,
                    by,
                };
                self.believe_state(id, MemberState::Alive, now);
                Heard::Recovered(Some(suspicion).filter(|_| same_generation))
            }
            MemberState::Dead | MemberState::Left | MemberState::Forgotten => {
                let notified = peer
                    .notified
                    .is_some_and(|at| now.since(at) < NOTICE_INTERVAL);
                let mistaken = same_generation && !notified;
                if mistaken {
                    peer.notified = Some(now);
                }
                if state != MemberState::Forgotten {
                    self.absent.enter(id, Some(now), now);
                }
                if mistaken {
                    Heard::Mistaken
                } else {
                    Heard::Usual
                }
            }
        }
    }

    /// Whether to probe a member that does not answer: it is live, and this node does not suspect
    /// it already.
    pub fn is_probed(&self, id: NodeId) -> bool {
        self.live.contains(id) && !self.calls.contains(id)
    }

    /// Neither this node nor others reach a member. Returns the suspicion to tell others, and what
    /// it changed.
    pub fn suspect(&mut self, id: NodeId, now: Instant) -> Option<(Suspicion, Doubt)> {
        let incarnation = self
            .peers
            .get(&id)
            .filter(|peer| peer.member.state.is_live())?
            .member
            .incarnation;
        let suspicion = Suspicion {
            id,
            incarnation,
            by: self.me.id,
        };
        let doubt = self.count(suspicion, now);
        self.calls.set(id, now);
        Some((suspicion, doubt))
    }

    /// Another node suspects a member.
    pub fn doubt(&mut self, suspicion: Suspicion, now: Instant) -> Doubt {
        if suspicion.id == self.me.id {
            let claim = Member {
                incarnation: suspicion.incarnation,
                state: MemberState::Suspect,
                ..self.me.clone()
            };
            return Doubt::Mine(self.refute(&claim));
        }
        // This node's own suspicion came back late, and the node knows better by now.
        if suspicion.by == self.me.id {
            Doubt::Known
        } else {
            self.count(suspicion, now)
        }
    }

    fn count(
        &mut self,
        Suspicion {
            id,
            incarnation,
            by,
        }: Suspicion,
        now: Instant,
    ) -> Doubt {
        let live = self.live.len() + 1;
        let meant = |peer: &&mut Peer| {
            peer.member.state.is_live() && peer.member.incarnation == incarnation
        };
        let Some(peer) = self.peers.get_mut(&id).filter(meant) else {
            return Doubt::Known;
        };
        let (suspected, doubt) = match &mut peer.suspicion {
            Some(suspected) => (suspected, Doubt::Confirmed),
            none => (
                none.insert(Suspected::new(by, live, self.health.multiplier(), now)),
                Doubt::Raised,
            ),
        };
        if doubt == Doubt::Confirmed && !suspected.confirm(by) {
            return Doubt::Known;
        }
        peer.member.state = MemberState::Suspect;
        self.revision += 1;
        self.deaths.set(id, suspected.ends());
        doubt
    }

    /// This node's own suspicions whose members must be called now. Each member is called every
    /// second, until it is heard or its time is up.
    pub fn due_suspects(&mut self, now: Instant) -> Vec<(Target, Suspicion)> {
        let due: Vec<NodeId> = std::iter::from_fn(|| self.calls.pop_due(now)).collect();
        due.iter()
            .for_each(|id| self.calls.set(*id, now + CALL_INTERVAL));
        due.into_iter()
            .filter_map(|id| self.target(id).zip(self.suspicion(id)))
            .collect()
    }

    /// The suspicion held about a member, as this node tells it: in the name of one node that has
    /// it.
    pub fn suspicion(&self, id: NodeId) -> Option<Suspicion> {
        let peer = self.peers.get(&id)?;
        let by = if self.calls.contains(id) {
            Some(self.me.id)
        } else {
            peer.suspicion.as_ref()?.one()
        };
        Some(Suspicion {
            id,
            incarnation: peer.member.incarnation,
            by: by?,
        })
    }

    /// This node did nothing for a while. No suspect is declared dead before it has had a new
    /// chance to answer.
    pub fn on_late(&mut self, now: Instant) {
        self.health.on_strain();
        let suspects: Vec<NodeId> = self.deaths.keys().collect();
        for id in suspects {
            let Some(suspected) = self
                .peers
                .get_mut(&id)
                .and_then(|peer| peer.suspicion.as_mut())
            else {
                continue;
            };
            suspected.prolong(now + SHORTEST_SUSPICION);
            self.deaths.set(id, suspected.ends());
        }
    }

    /// The factor by which this node extends its timeouts for others when it is under strain
    /// itself, from 1 to 8.
    pub fn timeout_multiplier(&self) -> u32 {
        self.health.multiplier()
    }

    /// A peer has the same fingerprint, so its list is this one.
    pub fn on_agreed(&mut self) {
        self.complete = true;
        self.apart = 0;
    }

    /// A peer has another fingerprint. Returns whether to exchange whole lists with it, or only the
    /// recent changes.
    pub fn on_differed(&mut self, now: Instant) -> bool {
        if !self.complete {
            return true;
        }
        let all = self.apart >= APART_FOR_ALL && now >= self.next_all;
        if all {
            self.apart = 0;
            self.next_all = now + ALL_INTERVAL;
        }
        all
    }

    /// Recent changes were exchanged with a peer, which has this fingerprint after it.
    ///
    /// Fingerprints differ for a while after each change, which is no reason to exchange whole
    /// lists. If they still differ right after recent changes were exchanged, that is a reason,
    /// unless something changed in that moment.
    pub fn on_changes_exchanged(&mut self, fingerprint: u64) {
        if fingerprint == self.fingerprint {
            self.on_agreed();
        } else {
            self.apart = self.apart.saturating_add(1);
        }
    }

    /// Another node's whole list has been merged.
    pub fn on_complete(&mut self) {
        self.complete = true;
    }

    /// The claims that changed within [`RECENT`], and this node's own.
    pub fn recent_changes(&mut self, now: Instant) -> Vec<Member> {
        self.forget_news(now);
        let changed = self
            .recent
            .keys()
            .filter_map(|id| self.peers.get(&id).map(|peer| &peer.member));
        std::iter::once(&self.me).chain(changed).cloned().collect()
    }

    /// The address of `id` answered with another id, so `id` is no longer there.
    pub fn on_address_taken(&mut self, id: NodeId, now: Instant) -> Option<Member> {
        let peer = self.peers.get_mut(&id)?;
        peer.address_taken = true;
        self.revision += 1;
        self.absent.remove(id);
        if peer.member.state.is_live() {
            self.believe_state(id, MemberState::Dead, now)
        } else {
            None
        }
    }

    /// Declares those suspects dead whose time is up.
    pub fn on_deadline(&mut self, now: Instant) -> Vec<Member> {
        let due: Vec<NodeId> = std::iter::from_fn(|| self.deaths.pop_due(now)).collect();
        due.into_iter()
            .filter_map(|id| self.believe_state(id, MemberState::Dead, now))
            .collect()
    }

    /// An operator says that a member will not come back. Returns the claim that replaces the one
    /// held, or the one held if the member is forgotten already.
    pub fn forget(&mut self, id: NodeId, now: Instant) -> Result<Member, ForgetError> {
        if id == self.me.id {
            return Err(ForgetError::Myself);
        }
        if self.me.charter().is_some()
            && self
                .member(id)
                .is_some_and(|member| member.owner() != self.me.owner())
        {
            return Err(ForgetError::OtherOwner);
        }
        if self.is_live(id) {
            return Err(ForgetError::Live);
        }
        self.believe_state(id, MemberState::Forgotten, now)
            .ok_or(ForgetError::Unknown)
    }

    /// The next time at which something becomes due here.
    pub fn deadline(&self) -> Option<Instant> {
        let timers = [
            self.deaths.first(),
            self.calls.first(),
            self.absent.deadline(),
            self.pings.deadline(),
        ];
        timers.into_iter().flatten().min()
    }

    /// This node's incarnation is on disk and may be told.
    pub fn raise(&mut self, incarnation: u64) {
        if incarnation > self.me.incarnation {
            self.be(Member {
                incarnation,
                ..self.me.clone()
            });
        }
    }

    /// The incarnation to raise to for a change of this node's claim.
    pub(crate) fn next_incarnation(&mut self) -> u64 {
        self.refuted += 1;
        self.refuted
    }

    /// Signs this node's claim, for the incarnation that it has now.
    pub(crate) fn sign(&mut self, credentials: &Credentials, relays: Vec<NodeId>) {
        self.be(credentials.sign_claim_with(self.me.clone(), relays));
    }

    /// This node is about to stop.
    pub fn leave(&mut self) {
        self.be(Member {
            state: MemberState::Left,
            ..self.me.clone()
        });
    }

    fn be(&mut self, me: Member) {
        let before = hash_of(&self.hasher, &self.me);
        let after = hash_of(&self.hasher, &me);
        self.fingerprint = self.fingerprint.wrapping_sub(before).wrapping_add(after);
        self.me = me;
        self.revision += 1;
    }

    /// The live member to exchange with next. At least every other one is trusted, however many
    /// nodes guests have.
    pub fn pick(&self, rng: &mut ChaCha8Rng) -> Option<NodeId> {
        let is_mixed = (1..self.live.len()).contains(&self.trusted.len());
        if is_mixed && rng.random() {
            self.trusted.draw(1, &[], rng).pop()
        } else {
            self.acquaintance.next(rng)
        }
    }

    /// Up to `count` different live members in random order, none of `except`. The cost depends on
    /// how many are picked.
    pub fn pick_some(&self, count: usize, except: &[NodeId], rng: &mut ChaCha8Rng) -> Vec<NodeId> {
        self.acquaintance
            .draw(count, except, rng)
            .into_iter()
            .filter(|id| self.target(*id).is_some())
            .collect()
    }

    /// Asserts what must hold at all times. Walks the members only while they are few, because this
    /// runs after every input.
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
            self.calls.len() <= self.deaths.len(),
            "only suspect members may have a call scheduled"
        );
        assert!(
            self.recent.len() <= self.peers.len(),
            "recent changes must refer to known members"
        );
        self.live.check();
        self.acquaintance.check(self.live.len());
        if self.peers.len() <= MAX_WALKED {
            self.check_each();
        }
    }

    /// Asserts what must hold of each member.
    pub fn check_each(&self) {
        assert!(
            !self.peers.contains_key(&self.me.id),
            "a node must not list itself as a peer"
        );
        let mut fingerprint = hash_of(&self.hasher, &self.me);
        for (
            id,
            Peer {
                member,
                hash,
                address_taken,
                suspicion,
                ..
            },
        ) in &self.peers
        {
            let state = member.state;
            let id = *id;
            fingerprint = fingerprint.wrapping_add(*hash);
            assert_eq!(
                self.deaths.contains(id),
                state == MemberState::Suspect,
                "a member has a timeout iff it is suspect"
            );
            assert_eq!(
                suspicion.is_some(),
                state == MemberState::Suspect,
                "suspicion state must exist for exactly the suspect members"
            );
            assert!(
                !self.calls.contains(id) || state == MemberState::Suspect,
                "only suspect members may have a call scheduled"
            );
            assert_eq!(
                self.live.contains(id),
                state.is_live(),
                "the live list must contain exactly the live members"
            );
            let tried = matches!(state, MemberState::Dead | MemberState::Left) && !address_taken;
            assert_eq!(
                self.absent.contains(id),
                tried,
                "a member must be retried if and only if it is down and its address is not reused"
            );
        }
        assert_eq!(
            fingerprint, self.fingerprint,
            "the fingerprint must equal the sum of the members' hashes"
        );
    }
}

/// The hash of what the fingerprint covers of a claim.
fn hash_of(hasher: &ItemHasher, member: &Member) -> u64 {
    let class = match member.expulsion() {
        Some(Expulsion {
            scope: Scope::Owner,
            ..
        }) => "expelled with its owner",
        _ if member.state.is_live() => "live",
        _ => member.shown_state(),
    };
    hasher.fingerprint(
        format!(
            "{} {} {} {class}",
            member.id, member.address, member.incarnation
        )
        .as_bytes(),
    )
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

    fn alone() -> Membership {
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
    fn a_member_that_does_not_answer_is_suspect_then_dead_and_tried_for_ever() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        assert_eq!(
            list.suspect(other.id, Instant(0)).map(|(_, doubt)| doubt),
            Some(Doubt::Raised)
        );
        assert!(list.is_live(other.id), "a suspect is still exchanged with");
        list.check();
        assert!(list.on_deadline(Instant(4 * SECOND)).is_empty());
        assert_eq!(
            list.on_deadline(Instant(5 * SECOND)).len(),
            1,
            "nobody else could confirm it"
        );
        assert!(!list.is_live(other.id));
        list.check();
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        assert!(
            (5..20).all(|second| list.due_dead(Instant(second * SECOND), &mut rng).is_some()),
            "every second while it is alone"
        );
        list.merge(vec![member(3, 1, MemberState::Alive)], Instant(20 * SECOND));
        let tries = (20..1000)
            .filter(|second| list.due_dead(Instant(second * SECOND), &mut rng).is_some())
            .count();
        assert!(
            (20..45).contains(&tries),
            "{tries} tries: growing pauses up to 45 s, but never an end"
        );
    }

    #[test]
    fn a_suspect_that_is_heard_is_trusted_again_and_told_and_the_dead_must_raise_their_incarnation()
    {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        let (suspicion, _) = list.suspect(other.id, Instant(0)).expect("it is known");
        assert_eq!(
            list.on_heard(other.id, 1, Instant(1)),
            Heard::Recovered(Some(suspicion))
        );
        assert!(list.on_deadline(Instant(100 * SECOND)).is_empty());
        list.merge(vec![member(2, 1, MemberState::Dead)], Instant(0));
        assert_eq!(list.on_heard(other.id, 1, Instant(SECOND)), Heard::Mistaken);
        assert_eq!(
            list.on_heard(other.id, 1, Instant(SECOND + 1)),
            Heard::Usual,
            "told once a second is enough"
        );
        assert!(!list.is_live(other.id));
        list.merge(vec![member(2, 2, MemberState::Alive)], Instant(0));
        assert!(list.is_live(other.id));
    }

    #[test]
    fn others_suspicions_count_each_once_and_shorten_the_time() {
        let mut list = knowing((2..=10).map(|n| member(n, 1, MemberState::Alive)).collect());
        let suspect = member(2, 1, MemberState::Alive).id;
        let by = |n: u8, incarnation| Suspicion {
            id: suspect,
            incarnation,
            by: member(n, 1, MemberState::Alive).id,
        };
        assert_eq!(
            list.doubt(by(3, 0), Instant(0)),
            Doubt::Known,
            "an earlier run is not meant"
        );
        assert_eq!(list.doubt(by(3, 1), Instant(0)), Doubt::Raised);
        assert_eq!(list.doubt(by(3, 1), Instant(0)), Doubt::Known);
        assert_eq!(list.deaths.first(), Some(Instant(12 * SECOND)));
        assert!(
            list.due_suspects(Instant(0)).is_empty(),
            "who only heard of it does not call"
        );
        assert_eq!(
            [4, 5, 6, 7].map(|n| list.doubt(by(n, 1), Instant(SECOND))),
            [
                Doubt::Confirmed,
                Doubt::Confirmed,
                Doubt::Confirmed,
                Doubt::Known
            ]
        );
        assert_eq!(list.deaths.first(), Some(Instant(5 * SECOND)));
        assert_eq!(
            list.doubt(
                Suspicion {
                    by: list.me().id,
                    ..by(3, 1)
                },
                Instant(0)
            ),
            Doubt::Known,
            "an echo"
        );
        list.check();
        let refuted = list.merge(vec![member(2, 2, MemberState::Alive)], Instant(SECOND));
        assert_eq!((refuted.changed.len(), refuted.cleared), (1, 1));
        assert_eq!(
            list.doubt(by(8, 1), Instant(SECOND)),
            Doubt::Known,
            "a greater incarnation refutes it"
        );
        list.check();
    }

    #[test]
    fn who_slept_buries_nobody_before_they_had_a_chance() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        list.suspect(other.id, Instant(0));
        list.on_late(Instant(3600 * SECOND));
        assert_eq!(list.timeout_multiplier(), 2);
        assert!(list.on_deadline(Instant(3604 * SECOND)).is_empty());
        assert_eq!(list.on_deadline(Instant(3605 * SECOND)).len(), 1);
    }

    #[test]
    fn what_changed_in_the_last_minute_is_told_and_everything_where_that_does_not_do() {
        let other = member(2, 1, MemberState::Alive);
        let mut list = knowing(vec![other.clone()]);
        let notified = |list: &mut Membership, second: u64| {
            list.recent_changes(Instant(second * SECOND)).len()
        };
        assert_eq!(
            notified(&mut list, 0),
            1,
            "itself; what is known from earlier is no news"
        );
        list.merge(vec![member(3, 1, MemberState::Alive)], Instant(10 * SECOND));
        assert_eq!((notified(&mut list, 70), notified(&mut list, 71)), (2, 1));
        let now = Instant(80 * SECOND);
        let own = list.fingerprint();
        assert!(list.on_differed(now), "it has had nobody's whole list yet");
        list.on_complete();
        let apart = |list: &mut Membership, at: Instant| {
            list.on_changes_exchanged(!own);
            list.on_differed(at)
        };
        let later = now + ALL_INTERVAL;
        assert_eq!(
            [0; 4].map(|_| apart(&mut list, now)),
            [false, false, true, false]
        );
        assert_eq!(
            [0; 4].map(|_| apart(&mut list, now)),
            [false; 4],
            "not again within a minute"
        );
        assert!(apart(&mut list, later));
        assert_eq!(
            [0; 2].map(|_| apart(&mut list, later + ALL_INTERVAL)),
            [false; 2]
        );
        list.on_changes_exchanged(own);
        assert_eq!(
            [0; 3].map(|_| apart(&mut list, later + ALL_INTERVAL)),
            [false, false, true],
            "in a row"
        );
    }

    #[test]
    fn who_meets_the_very_list_it_has_needs_nobodys() {
        let mut list = knowing(vec![member(2, 1, MemberState::Alive)]);
        list.on_agreed();
        assert!(!list.on_differed(Instant(0)));
    }

    #[test]
    fn that_lists_differ_is_no_reason_to_exchange_them_whole() {
        let mut list = knowing(vec![member(2, 1, MemberState::Alive)]);
        list.on_complete();
        assert!((0..100).all(|second| !list.on_differed(Instant(second * SECOND))));
    }

    #[test]
    fn a_claim_of_my_death_is_refuted_by_a_greater_incarnation() {
        let mut list = alone();
        assert_eq!(
            list.merge(vec![member(1, 1, MemberState::Alive)], Instant(0)),
            Merged::default()
        );
        assert_eq!(
            list.merge(vec![member(1, 1, MemberState::Suspect)], Instant(0))
                .refute,
            Some(2)
        );
        assert_eq!(
            list.merge(vec![member(1, 1, MemberState::Dead)], Instant(0))
                .refute,
            None,
            "refuted already, on its way to the disk"
        );
        assert_eq!(
            list.merge(vec![member(1, 7, MemberState::Alive)], Instant(0))
                .refute,
            Some(8)
        );
        assert_eq!(
            list.merge(vec![member(1, 5, MemberState::Dead)], Instant(0))
                .refute,
            None,
            "the disk is never asked for a smaller one"
        );
        assert_eq!(list.me().incarnation, 1, "told only after it is on disk");
        list.raise(8);
        assert_eq!(list.me().incarnation, 8);
    }

    #[test]
    fn a_claim_that_i_am_elsewhere_is_refuted() {
        let mut list = alone();
        let moved = Member {
            address: "http://127.0.0.1:99".into(),
            ..member(1, 1, MemberState::Alive)
        };
        assert_eq!(list.merge(vec![moved], Instant(0)).refute, Some(2));
    }

    #[test]
    fn a_suspicion_of_myself_is_refuted() {
        let mut list = alone();
        let suspicion = Suspicion {
            id: list.me().id,
            incarnation: 1,
            by: member(2, 1, MemberState::Alive).id,
        };
        assert_eq!(list.doubt(suspicion, Instant(0)), Doubt::Mine(Some(2)));
        assert_eq!(
            list.doubt(suspicion, Instant(0)),
            Doubt::Mine(None),
            "it is being refuted"
        );
        list.raise(2);
        assert_eq!(
            list.doubt(suspicion, Instant(0)),
            Doubt::Mine(None),
            "it is outdated"
        );
    }

    #[test]
    fn a_suspect_is_called_every_second_by_who_suspects_it_itself() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        list.suspect(other.id, Instant(0));
        let calls: usize = (0..50)
            .map(|tenth| list.due_suspects(Instant(tenth * SECOND / 10)).len())
            .sum();
        assert_eq!(calls, 5);
        list.on_heard(other.id, 1, Instant(5 * SECOND));
        assert!(list.due_suspects(Instant(9 * SECOND)).is_empty());
    }

    #[test]
    fn fingerprints_agree_whatever_the_order_and_ignore_suspicion() {
        let others = [
            member(2, 1, MemberState::Alive),
            member(3, 4, MemberState::Left),
        ];
        let mut a = alone();
        let mut b = alone();
        a.merge(others.to_vec(), Instant(0));
        b.merge(others.iter().rev().cloned().collect(), Instant(0));
        assert_eq!(a.fingerprint(), b.fingerprint());
        a.suspect(others[0].id, Instant(0));
        assert_eq!(a.fingerprint(), b.fingerprint());
        a.on_deadline(Instant(100 * SECOND));
        assert_ne!(a.fingerprint(), b.fingerprint());
    }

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

    #[test]
    fn only_the_dead_and_gone_are_forgotten_and_untried_until_they_come_back() {
        let others = vec![
            member(2, 1, MemberState::Alive),
            member(3, 1, MemberState::Dead),
            member(4, 1, MemberState::Left),
        ];
        let mut list = knowing(others.clone());
        assert_eq!(
            list.forget(list.me().id, Instant(0)),
            Err(ForgetError::Myself)
        );
        assert_eq!(
            list.forget(member(9, 1, MemberState::Dead).id, Instant(0)),
            Err(ForgetError::Unknown)
        );
        assert_eq!(
            list.forget(others[0].id, Instant(0)),
            Err(ForgetError::Live)
        );
        for other in &others[1..] {
            assert_eq!(
                list.forget(other.id, Instant(0)).map(|member| member.state),
                Ok(MemberState::Forgotten)
            );
            assert!(
                list.forget(other.id, Instant(0)).is_ok(),
                "once more does no harm"
            );
        }
        list.check();
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        assert_eq!(
            (
                list.due_dead(Instant(1000 * SECOND), &mut rng),
                list.live_count(),
                list.list().len()
            ),
            (None, 1, 4)
        );
        list.merge(vec![others[1].clone()], Instant(0));
        assert!(
            !list.is_live(others[1].id),
            "an older list does not bring it back"
        );
        list.merge(vec![member(3, 2, MemberState::Alive)], Instant(0));
        assert!(list.is_live(others[1].id), "a new run does");
        list.check();
    }

    #[test]
    fn an_address_that_answers_with_another_id_is_struck_until_the_member_moves() {
        let mut list = alone();
        let other = member(2, 1, MemberState::Alive);
        list.merge(vec![other.clone()], Instant(0));
        list.on_address_taken(other.id, Instant(0));
        assert_eq!(
            list.due_dead(Instant(1000 * SECOND), &mut ChaCha8Rng::seed_from_u64(1)),
            None
        );
        list.merge(
            vec![Member {
                address: "http://127.0.0.1:99".into(),
                ..member(2, 2, MemberState::Alive)
            }],
            Instant(0),
        );
        assert!(list.is_live(other.id));
    }
}
