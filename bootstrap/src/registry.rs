//! The bootstrap node's member list (the registry). It is a sans-I/O data structure: callers pass
//! in the time.
//!
//! A member registers by sending a **claim**: its address, its incarnation number (which orders its
//! claims, as in SWIM), and its state, `alive` or `left`. It renews the registration by sending the
//! same claim again every few seconds.
//!
//! 1. The registry marks a member as dead if the member has not renewed for `DEAD_AFTER`. Only
//!    users see this state. It is never sent to nodes, because they may still be able to reach the
//!    member.
//! 2. A stored claim is replaced by a claim with a higher incarnation, or by a `left` claim with
//!    the same incarnation. Outdated or conflicting claims are ignored, and their sender receives
//!    the stored claim. This lets a node detect that another process runs on a copy of its data
//!    folder.
//! 3. The registry never holds more than [`MAX_MEMBERS`] members. When it is full, it evicts the
//!    dead or departed member that has been silent longest. If all members are alive, a new node is
//!    told about other members but is not stored.
//! 4. New claims, deaths and departures must be written to disk, and `unsaved` tracks them.
//!    Renewals are not written.
//! 5. The registry chooses one member to create the log: the first member that offers to do so. No
//!    member is chosen if one already has a log. The registry chooses again only if the chosen
//!    member dies or leaves before any member has reported a log. It chooses nobody until
//!    [`JOIN_PERIOD`] after the first claim that this process has received, because an empty
//!    registry may belong to an old network whose members have not called yet.
//! 6. Timeouts use this process's monotonic clock, so a jump of the wall clock does not affect
//!    them. After a restart, every member's timeout starts again.
//! 7. A member is not introduced after another has registered with its address, unless it renews.
//!    Otherwise the registry would bring replaced members back to nodes that have forgotten them.
//! 8. If members belong to several open networks, a newcomer meets only the largest. The others are
//!    told of each other's live members, so that they can report them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_cdn_protocol::wire::{JOIN_PERIOD, Join, NetworkTag};
use gossip_cdn_protocol::{Instant, Member, MemberState, NodeId, Now, WallTime};
use gossip_cdn_schema::map::Report;
use gossip_cdn_schema::time::rfc3339;
use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};

/// A member is shown as dead when it has not renewed for this long: three renewals of 5 s.
pub const DEAD_AFTER: Duration = Duration::from_secs(15);
/// A member is forgotten when it has not renewed for this long.
pub const FORGET_AFTER: Duration = Duration::from_secs(24 * 3600);
/// An exchange is shown for this long.
pub const EXCHANGE_RETENTION: Duration = Duration::from_secs(60);
/// The maximum number of members in the registry.
pub const MAX_MEMBERS: usize = 10_000;
/// The maximum number of exchanges stored for one member: those of about half a minute.
pub const MAX_EXCHANGES: usize = 64;
/// The maximum number of members that are introduced to a new node.
pub const MAX_INTRODUCED: usize = 256;
/// The maximum number of members that are introduced at a renewal. A few random ones are enough for
/// two halves of a network to find each other, and 10,000 members that renew every 5 s cost 5 MB/s
/// instead of 150.
pub const MAX_INTRODUCED_AT_RENEWAL: usize = 8;

/// A member's row on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMember {
    /// The member's claim.
    pub claim: Member,
    /// Whether it was silent for too long.
    pub dead: bool,
    /// When it was last heard, in milliseconds since 1970. A renewal does not update it on disk.
    pub last_seen: u64,
    /// See [`Join::network`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkTag>,
}

/// The changes that must go to disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UnsavedChanges {
    /// Members with their new rows; `None` removes the row.
    pub members: Vec<(NodeId, Option<SavedMember>)>,
    /// The member that was chosen to create the log, if any.
    pub founder: Option<NodeId>,
}

/// The outcome of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinOutcome {
    /// The member was unknown.
    New,
    /// The claim replaces an older one, or the member was dead.
    Changed,
    /// The claim equals the stored one.
    Renewed,
    /// The claim is older than the stored one, or conflicts with it.
    Stale,
    /// The registry is full, so the member was not stored.
    Unremembered,
}

/// A member as the API and the page show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Its claim, with the state `dead` if it has been silent for too long.
    pub member: Member,
    /// Its last report, if it sent one since the start of this process.
    pub report: Report,
    /// When it was last heard.
    pub last_seen: WallTime,
    /// The nodes it exchanged with lately, and when it reported that.
    pub exchanges: Vec<(NodeId, WallTime)>,
}

/// What the registry knows about one member.
#[derive(Debug)]
struct Entry {
    claim: Member,
    /// See [`Join::network`].
    network: Option<NetworkTag>,
    /// Whether [`Registry::expire`] has marked the member as dead.
    dead: bool,
    /// Whether another member has registered with its address since it was last heard.
    is_displaced: bool,
    /// When the member last registered, or when this process started. Timeouts count from then.
    heard: Instant,
    /// When the member last registered, for display.
    last_seen: WallTime,
    report: Report,
    /// The peers that the member has contacted, and when it reported that.
    exchanges: BTreeMap<NodeId, Now>,
}

impl Entry {
    /// Restores the entry from its row on disk. The member's timeout starts at `now`.
    fn from_row(row: SavedMember, now: Instant) -> Self {
        Self {
            claim: row.claim,
            network: row.network,
            dead: row.dead,
            is_displaced: false,
            heard: now,
            last_seen: WallTime(row.last_seen),
            report: Report::default(),
            exchanges: BTreeMap::new(),
        }
    }

    /// Returns the fields that are stored on disk.
    fn to_row(&self) -> SavedMember {
        SavedMember {
            claim: self.claim.clone(),
            dead: self.dead,
            last_seen: self.last_seen.0,
            network: self.network,
        }
    }

    /// Describes the member for the API, with its current state and its recent exchanges.
    fn to_listing(&self, now: Instant) -> Listing {
        let exchanges = self
            .exchanges
            .iter()
            .filter(|(_, reported)| now.since(reported.instant) < EXCHANGE_RETENTION)
            .map(|(peer, reported)| (*peer, reported.wall))
            .collect();
        Listing {
            member: Member {
                state: self.state(now),
                ..self.claim.clone()
            },
            report: self.report.clone(),
            last_seen: self.last_seen,
            exchanges,
        }
    }

    /// Returns the member's state: `Left` if it said so, `Dead` if it has been silent for too long,
    /// and otherwise `Alive`.
    fn state(&self, now: Instant) -> MemberState {
        if self.claim.state == MemberState::Left {
            MemberState::Left
        } else if self.dead || now.since(self.heard) >= DEAD_AFTER {
            MemberState::Dead
        } else {
            MemberState::Alive
        }
    }
}

/// The members of a network.
#[derive(Debug)]
pub struct Registry {
    members: BTreeMap<NodeId, Entry>,
    /// The member that was chosen to create the log, or the first that reported a log.
    founder: Option<NodeId>,
    /// When this process received its first claim. Members may have been unable to reach it before.
    first_claim: Option<Instant>,
    /// Members whose rows on disk are out of date.
    unsaved: BTreeSet<NodeId>,
    random: ChaCha8Rng,
}

impl Registry {
    /// Creates the registry from the rows on disk. Every member counts as heard at `now`.
    pub fn new(now: Now, saved: Vec<SavedMember>, founder: Option<NodeId>, seed: [u8; 32]) -> Self {
        let members = saved
            .into_iter()
            .map(|row| (row.claim.id, Entry::from_row(row, now.instant)))
            .collect();
        Self {
            members,
            founder,
            first_claim: None,
            unsaved: BTreeSet::new(),
            random: ChaCha8Rng::from_seed(seed),
        }
    }

    /// Applies the claim in a join request, which the caller has validated.
    pub fn join(&mut self, now: Now, join: Join) -> JoinOutcome {
        let id = join.member.id;
        let outcome = match self.members.get(&id) {
            None => JoinOutcome::New,
            Some(entry) if is_stale(&join.member, &entry.claim) => return JoinOutcome::Stale,
            Some(entry) if join.member != entry.claim || entry.dead => JoinOutcome::Changed,
            Some(_) => JoinOutcome::Renewed,
        };
        if outcome == JoinOutcome::New && !self.make_room(now.instant) {
            return JoinOutcome::Unremembered;
        }

        if outcome != JoinOutcome::Renewed {
            for entry in self.members.values_mut() {
                entry.is_displaced |= entry.claim.address == join.member.address;
            }
            self.unsaved.insert(id);
        }

        let report = report_of(&join, now.wall);
        let mut exchanges = match self.members.remove(&id) {
            Some(old_entry) => {
                if old_entry.network != join.network {
                    self.unsaved.insert(id);
                }
                old_entry.exchanges
            }
            None => BTreeMap::new(),
        };
        remember_exchanges(&mut exchanges, now, join.exchanged);
        let entry = Entry {
            claim: join.member,
            network: join.network,
            dead: false,
            is_displaced: false,
            heard: now.instant,
            last_seen: now.wall,
            report,
            exchanges,
        };
        self.members.insert(id, entry);
        outcome
    }

    /// Makes the sender of `join` the founder (the member that creates the log), if there is none
    /// and the sender qualifies. Returns whether the sender must be told to create the log.
    pub fn elect_founder(&mut self, now: Instant, join: &Join, outcome: JoinOutcome) -> bool {
        if self.has_lost_founder(now) {
            self.founder = None;
        }

        // The network may already have a log that this registry does not know of. So a founder is
        // chosen only one `JOIN_PERIOD` after the first request, when existing members have had
        // time to report it.
        let first_claim = *self.first_claim.get_or_insert(now);
        let has_heard_everybody = now.since(first_claim) >= JOIN_PERIOD;
        // A member that already has a log is recorded as the founder, so that no other is chosen.
        let has_log = join.log.is_some();
        let qualifies = has_log || (join.may_found && has_heard_everybody);
        let is_registered = !matches!(outcome, JoinOutcome::Stale | JoinOutcome::Unremembered);
        if self.founder.is_none() && is_registered && qualifies {
            self.founder = Some(join.member.id);
            self.unsaved.insert(join.member.id);
        }

        // A response may get lost, so the founder is told again until it reports a log.
        self.founder == Some(join.member.id) && !has_log
    }

    /// Returns whether the founder has died or left before any member reported a log.
    fn has_lost_founder(&self, now: Instant) -> bool {
        let Some(founder) = self.founder.and_then(|id| self.members.get(&id)) else {
            return false;
        };
        if founder.state(now).is_live() {
            return false;
        }
        self.members
            .values()
            .all(|entry| entry.report.history.is_none())
    }

    /// Returns the members to introduce to `sender`: live members first, then the others. If there
    /// are too many, a random sample is taken.
    ///
    /// If the stored claim about `sender` differs from the one that it sent, the stored claim comes
    /// first, so that the sender learns of the conflict.
    pub fn introduce(
        &mut self,
        now: Instant,
        sender: &Member,
        outcome: JoinOutcome,
    ) -> Vec<Member> {
        let limit = match outcome {
            JoinOutcome::New
            | JoinOutcome::Changed
            | JoinOutcome::Stale
            | JoinOutcome::Unremembered => MAX_INTRODUCED,
            JoinOutcome::Renewed => MAX_INTRODUCED_AT_RENEWAL,
        };

        let mut introduced = Vec::new();
        if let Some(entry) = self.members.get(&sender.id)
            && entry.claim != *sender
        {
            introduced.push(entry.claim.clone());
        }
        let largest = self.largest_network(now);
        let senders_network = self.members.get(&sender.id).and_then(|entry| entry.network);
        for is_live in [true, false] {
            let candidates = self
                .members
                .values()
                .filter(|entry| entry.claim.id != sender.id && !entry.is_displaced)
                .filter(|entry| entry.state(now).is_live() == is_live)
                .filter(|entry| should_meet(senders_network, entry.network, is_live, largest));
            let room = limit.saturating_sub(introduced.len());
            for entry in candidates.sample(&mut self.random, room) {
                introduced.push(entry.claim.clone());
            }
        }
        introduced
    }

    /// Returns the open network with the most live members, and of those with the most members.
    fn largest_network(&self, now: Instant) -> Option<NetworkTag> {
        let mut sizes: BTreeMap<NetworkTag, (usize, usize)> = BTreeMap::new();
        for entry in self.members.values() {
            if let Some(network) = entry.network.filter(|tag| *tag != NetworkTag::NONE) {
                let (live, all) = sizes.entry(network).or_default();
                *live += usize::from(entry.state(now).is_live());
                *all += 1;
            }
        }
        let (network, _) = sizes.into_iter().max_by_key(|(_, size)| *size)?;
        Some(network)
    }

    /// Marks silent members as dead, forgets those that were silent for [`FORGET_AFTER`], and drops
    /// old exchanges. Returns the members that have just died.
    pub fn expire(&mut self, now: Instant) -> Vec<NodeId> {
        let forgotten = self
            .members
            .extract_if(.., |_, entry| now.since(entry.heard) >= FORGET_AFTER)
            .map(|(id, _)| id);
        self.unsaved.extend(forgotten);

        let mut newly_dead = Vec::new();
        for (id, entry) in &mut self.members {
            entry
                .exchanges
                .retain(|_, reported| now.since(reported.instant) < EXCHANGE_RETENTION);
            if entry.state(now) == MemberState::Dead && !entry.dead {
                entry.dead = true;
                self.unsaved.insert(*id);
                newly_dead.push(*id);
            }
        }
        newly_dead
    }

    /// Returns whether no change waits to be written.
    pub fn is_saved(&self) -> bool {
        self.unsaved.is_empty()
    }

    /// Takes the changes that must go to disk. If they cannot be written, give them back to
    /// [`Registry::keep_unsaved`].
    pub fn take_unsaved(&mut self) -> UnsavedChanges {
        let members = std::mem::take(&mut self.unsaved)
            .into_iter()
            .map(|id| (id, self.members.get(&id).map(Entry::to_row)))
            .collect();
        UnsavedChanges {
            members,
            founder: self.founder,
        }
    }

    /// Keeps changes that could not be written for the next attempt.
    pub fn keep_unsaved(&mut self, failed: UnsavedChanges) {
        self.unsaved
            .extend(failed.members.into_iter().map(|(id, _)| id));
    }

    /// Lists all members, in the order of their ids.
    pub fn listings(&self, now: Instant) -> Vec<Listing> {
        self.members
            .values()
            .map(|entry| entry.to_listing(now))
            .collect()
    }

    /// Returns how many members are alive, dead and departed.
    pub fn counts(&self, now: Instant) -> [(MemberState, u64); 3] {
        [MemberState::Alive, MemberState::Dead, MemberState::Left].map(|state| {
            let entries = self
                .members
                .values()
                .filter(|entry| entry.state(now) == state);
            (state, entries.count() as u64)
        })
    }

    /// Makes room for one more member. If the registry is full, evicts the dead or departed member
    /// that has been silent longest. Returns `false` if there is no such member.
    fn make_room(&mut self, now: Instant) -> bool {
        if self.members.len() < MAX_MEMBERS {
            return true;
        }
        let longest_silent = self
            .members
            .values()
            .filter(|entry| !entry.state(now).is_live())
            .min_by_key(|entry| entry.heard);
        let Some(entry) = longest_silent else {
            return false;
        };
        let id = entry.claim.id;
        self.members.remove(&id);
        self.unsaved.insert(id);
        true
    }
}

/// Returns whether a node of the network `ours` is told of a member of `theirs`, which `is_live` or
/// not. `None` stands for a closed network, or for a release that does not tell.
fn should_meet(
    ours: Option<NetworkTag>,
    theirs: Option<NetworkTag>,
    is_live: bool,
    largest: Option<NetworkTag>,
) -> bool {
    let (Some(ours), Some(theirs)) = (ours, theirs) else {
        return true;
    };
    if ours == theirs {
        true
    } else if ours == NetworkTag::NONE {
        Some(theirs) == largest
    } else if theirs == NetworkTag::NONE {
        Some(ours) == largest
    } else {
        is_live
    }
}

/// Returns whether `claim` is older than the `stored` claim about the same member, or conflicts
/// with it.
fn is_stale(claim: &Member, stored: &Member) -> bool {
    if claim.incarnation != stored.incarnation {
        return claim.incarnation < stored.incarnation;
    }
    // Within one incarnation a node has one address, and `left` overrides `alive`.
    claim.address != stored.address || claim.state < stored.state
}

/// Extracts the statistics that a member reports in its join request.
fn report_of(join: &Join, now: WallTime) -> Report {
    let program = join.program.as_ref();
    Report {
        protocol: None,
        name: None,
        version: program.map(|program| program.version.clone()),
        blobs: program.map(|program| program.blobs),
        records: Some(join.records),
        block_bytes: Some(join.block_bytes),
        wanted: Some(join.wanted),
        messages: Some(join.messages),
        history: join.log,
        root: Some(join.root.to_string()),
        reported: Some(rfc3339(now)),
        ..Report::default()
    }
}

/// Records exchanges with `peers` at `now`, and drops the oldest ones beyond [`MAX_EXCHANGES`].
fn remember_exchanges(exchanges: &mut BTreeMap<NodeId, Now>, now: Now, peers: BTreeSet<NodeId>) {
    for peer in peers {
        exchanges.insert(peer, now);
    }
    while exchanges.len() > MAX_EXCHANGES {
        let oldest = exchanges
            .iter()
            .min_by_key(|(_, reported)| reported.instant);
        let Some((&peer, _)) = oldest else { return };
        exchanges.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use gossip_cdn_protocol::PublicKey;
    use gossip_cdn_protocol::model::summary::Root;
    use uuid::Uuid;

    use super::*;

    fn at(seconds: u64) -> Now {
        Now {
            instant: Instant(seconds * 1_000_000),
            wall: WallTime(1_700_000_000_000 + seconds * 1000),
        }
    }

    fn member(number: u64) -> Member {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&number.to_be_bytes());
        Member {
            id: NodeId::from_public_key(&key),
            address: format!("http://127.0.0.1:{}", 1 + number % 60_000),
            incarnation: 1,
            state: MemberState::Alive,
            key: PublicKey(key),
            proof: None,
        }
    }

    fn claim(member: &Member) -> Join {
        let root = Root::default();
        let exchanged = BTreeSet::new();
        let member = member.clone();
        let program = None;
        Join {
            member,
            records: 1,
            block_bytes: 2,
            root,
            wanted: 0,
            messages: 0,
            program,
            exchanged,
            log: None,
            may_found: false,
            network: None,
            is_unasked: false,
        }
    }

    fn registry() -> Registry {
        Registry::new(at(0), Vec::new(), None, [7; 32])
    }

    /// Registers a member at that second, and returns whether it is named founder. It offers that
    /// if it has no log.
    fn is_named(registry: &mut Registry, number: u64, second: u64, log: Option<Uuid>) -> bool {
        let join = Join {
            log,
            may_found: log.is_none(),
            ..claim(&member(number))
        };
        let outcome = registry.join(at(second), join.clone());
        registry.elect_founder(at(second).instant, &join, outcome)
    }

    fn state(registry: &Registry, id: NodeId, now: u64) -> Option<MemberState> {
        registry
            .listings(at(now).instant)
            .into_iter()
            .find(|shown| shown.member.id == id)
            .map(|shown| shown.member.state)
    }

    fn saved(registry: &mut Registry) -> Vec<(NodeId, Option<SavedMember>)> {
        registry.take_unsaved().members
    }

    #[test]
    fn a_member_whose_address_another_has_taken_is_not_introduced_until_it_renews() {
        let mut registry = registry();
        let old = member(1);
        let new = Member {
            address: old.address.clone(),
            ..member(2)
        };
        registry.join(at(0), claim(&old));
        registry.join(at(1), claim(&new));
        let introduced = registry.introduce(at(2).instant, &member(3), JoinOutcome::New);
        assert_eq!(introduced, [new]);

        registry.join(at(5), claim(&old));
        let introduced = registry.introduce(at(6).instant, &member(3), JoinOutcome::New);
        assert_eq!(introduced.len(), 2);
    }

    #[test]
    fn who_is_silent_is_dead_and_then_forgotten() {
        let mut registry = registry();
        let node = member(1);
        registry.join(at(0), claim(&node));
        assert_eq!(state(&registry, node.id, 14), Some(MemberState::Alive));
        assert_eq!(state(&registry, node.id, 15), Some(MemberState::Dead));
        assert_eq!(
            registry.expire(at(15).instant),
            [node.id],
            "its death is told"
        );
        assert_eq!(registry.expire(at(16).instant), [], "once");
        registry.expire(at(24 * 3600 - 1).instant);
        assert_eq!(
            state(&registry, node.id, 24 * 3600 - 1),
            Some(MemberState::Dead)
        );
        registry.expire(at(24 * 3600).instant);
        assert_eq!(state(&registry, node.id, 24 * 3600), None);
    }

    #[test]
    fn the_first_that_may_is_named_founder_until_it_has_a_history_and_nobody_after_it() {
        let mut registry = registry();
        assert!(
            !is_named(&mut registry, 3, 0, None),
            "the members of an old network may still call"
        );
        let mut asks = |number, log, may_found| {
            let join = Join {
                log,
                may_found,
                ..claim(&member(number))
            };
            let outcome = registry.join(at(10), join.clone());
            registry.elect_founder(at(10).instant, &join, outcome)
        };
        assert!(
            !asks(1, None, false),
            "it has another bootstrap node before this one"
        );
        assert!(asks(2, None, true));
        assert!(!asks(3, None, true), "one is enough");
        assert!(asks(2, None, false), "the answer may not have come");
        assert!(!asks(2, Some(Uuid::from_u128(1)), false));
        let unsaved = registry.take_unsaved();
        assert_eq!(unsaved.founder, Some(member(2).id));
        assert_eq!(saved(&mut registry).len(), 0);
        registry.keep_unsaved(unsaved);
        assert!(
            saved(&mut registry)
                .iter()
                .any(|(id, _)| *id == member(2).id),
            "what could not be written is written later"
        );
        let mut again = Registry::new(at(0), Vec::new(), Some(member(2).id), [7; 32]);
        assert!(
            !is_named(&mut again, 4, 0, None) && !is_named(&mut again, 4, 10, None),
            "a name outlasts the process"
        );
    }

    #[test]
    fn a_founder_that_is_lost_before_anybody_has_a_history_is_replaced() {
        for (log, is_replaced) in [(None, true), (Some(Uuid::from_u128(1)), false)] {
            let mut registry = registry();
            let mut asks = |number, second, log| is_named(&mut registry, number, second, log);
            assert!(!asks(1, 0, None));
            assert!(asks(1, 10, None));
            assert!(!asks(2, 24, log), "it may come back");
            assert_eq!(asks(3, 25, None), is_replaced);
            assert!(
                !asks(1, 26, None) || !is_replaced,
                "it comes back and joins the others"
            );
        }
    }

    #[test]
    fn where_somebody_has_a_history_nobody_is_named() {
        let mut registry = registry();
        assert!(!is_named(&mut registry, 1, 0, Some(Uuid::from_u128(1))));
        assert!(!is_named(&mut registry, 2, 10, None));
    }

    #[test]
    fn a_newcomer_that_calls_before_the_old_members_is_not_named() {
        // The second registry has kept its disk, where the founder of the old network is dead.
        let dead = SavedMember {
            claim: member(1),
            dead: true,
            last_seen: 0,
            network: None,
        };
        for mut registry in [
            registry(),
            Registry::new(at(0), vec![dead], Some(member(1).id), [7; 32]),
        ] {
            assert!(
                !is_named(&mut registry, 4, 60, None),
                "nobody could reach it in its first minute"
            );
            assert!(!is_named(&mut registry, 4, 69, None));
            assert!(!is_named(&mut registry, 2, 69, Some(Uuid::from_u128(1))));
            assert!(!is_named(&mut registry, 4, 74, None));
        }
    }

    #[test]
    fn a_renewal_keeps_alive_and_costs_no_write() {
        let mut registry = registry();
        let node = member(1);
        assert_eq!(registry.join(at(0), claim(&node)), JoinOutcome::New);
        assert_eq!(saved(&mut registry).len(), 1);
        for seconds in (5..100).step_by(5) {
            assert_eq!(
                registry.join(at(seconds), claim(&node)),
                JoinOutcome::Renewed
            );
            registry.expire(at(seconds).instant);
        }
        assert_eq!(saved(&mut registry).len(), 0);
        assert_eq!(state(&registry, node.id, 100), Some(MemberState::Alive));
    }

    #[test]
    fn a_death_a_return_and_an_oblivion_are_written_once_each() {
        let mut registry = registry();
        let node = member(1);
        registry.join(at(0), claim(&node));
        saved(&mut registry);
        registry.expire(at(20).instant);
        registry.expire(at(21).instant);
        let death = saved(&mut registry);
        assert!(
            matches!(&death[..], [(id, Some(SavedMember { dead: true, .. }))] if *id == node.id),
            "{death:?}"
        );
        assert_eq!(registry.join(at(22), claim(&node)), JoinOutcome::Changed);
        assert_matches!(
            &saved(&mut registry)[..],
            [(_, Some(SavedMember { dead: false, .. }))]
        );
        registry.expire(at(22 + 24 * 3600).instant);
        assert_matches!(&saved(&mut registry)[..], [(_, None)]);
        assert_eq!(saved(&mut registry).len(), 0);
    }

    #[test]
    fn what_could_not_be_written_is_still_unsaved() {
        let mut registry = registry();
        let node = member(1);
        registry.join(at(0), claim(&node));
        let unsaved = registry.take_unsaved();
        assert_eq!(unsaved.members.len(), 1);
        registry.keep_unsaved(unsaved);
        assert_eq!(saved(&mut registry).len(), 1);
        assert_eq!(saved(&mut registry).len(), 0);
    }

    #[test]
    fn a_new_incarnation_replaces_and_an_older_one_does_not() {
        let mut registry = registry();
        let node = member(1);
        let moved = Member {
            incarnation: 2,
            address: "http://10.0.0.1:80".to_owned(),
            ..node.clone()
        };
        assert_eq!(registry.join(at(0), claim(&node)), JoinOutcome::New);
        assert_eq!(registry.join(at(1), claim(&moved)), JoinOutcome::Changed);
        assert_eq!(registry.join(at(2), claim(&node)), JoinOutcome::Stale);
        assert_eq!(registry.listings(at(2).instant)[0].member, moved);
        assert_eq!(
            registry.introduce(at(2).instant, &node, JoinOutcome::Stale),
            [moved],
            "it learns what is said of it"
        );
    }

    #[test]
    fn of_two_that_claim_one_life_the_second_learns_of_the_first() {
        let mut registry = registry();
        let node = member(1);
        let copy = Member {
            address: "http://10.0.0.1:80".to_owned(),
            ..node.clone()
        };
        assert_eq!(registry.join(at(0), claim(&node)), JoinOutcome::New);
        for state in [MemberState::Alive, MemberState::Left] {
            let copy = Member {
                state,
                ..copy.clone()
            };
            assert_eq!(registry.join(at(1), claim(&copy)), JoinOutcome::Stale);
            assert_eq!(
                registry.introduce(at(1).instant, &copy, JoinOutcome::Stale),
                std::slice::from_ref(&node)
            );
        }
        assert_eq!(registry.join(at(2), claim(&node)), JoinOutcome::Renewed);
    }

    #[test]
    fn who_left_stays_so_until_a_new_life() {
        let mut registry = registry();
        let node = member(1);
        let left = Member {
            state: MemberState::Left,
            ..node.clone()
        };
        registry.join(at(0), claim(&node));
        assert_eq!(registry.join(at(1), claim(&left)), JoinOutcome::Changed);
        assert_eq!(
            registry.join(at(2), claim(&node)),
            JoinOutcome::Stale,
            "a renewal that was late"
        );
        assert_eq!(state(&registry, node.id, 60), Some(MemberState::Left));
        let again = Member {
            incarnation: 2,
            ..node.clone()
        };
        assert_eq!(registry.join(at(61), claim(&again)), JoinOutcome::Changed);
        assert_eq!(state(&registry, node.id, 62), Some(MemberState::Alive));
    }

    #[test]
    fn the_judgement_of_the_bootstrap_is_never_told_to_nodes() {
        let mut registry = registry();
        let silent = member(1);
        let newcomer = member(2);
        registry.join(at(0), claim(&silent));
        registry.expire(at(60).instant);
        let outcome = registry.join(at(60), claim(&newcomer));
        assert_eq!(state(&registry, silent.id, 60), Some(MemberState::Dead));
        assert_eq!(
            registry.introduce(at(60).instant, &newcomer, outcome),
            [silent]
        );
    }

    #[test]
    fn a_newcomer_meets_the_living_first_and_a_bounded_number() {
        let mut registry = registry();
        (0..100).for_each(|number| _ = registry.join(at(0), claim(&member(number))));
        (100..400).for_each(|number| _ = registry.join(at(20), claim(&member(number))));
        let newcomer = member(1000);
        let met = registry.introduce(at(21).instant, &newcomer, JoinOutcome::New);
        let living: BTreeSet<NodeId> = (100..400).map(|number| member(number).id).collect();
        assert_eq!(met.len(), MAX_INTRODUCED);
        assert!(met.iter().all(|member| living.contains(&member.id)));
        assert_ne!(
            met,
            registry.introduce(at(21).instant, &newcomer, JoinOutcome::New),
            "a random choice"
        );
        assert_eq!(
            registry
                .introduce(at(21).instant, &newcomer, JoinOutcome::Renewed)
                .len(),
            MAX_INTRODUCED_AT_RENEWAL
        );
        let met = registry.introduce(at(60).instant, &newcomer, JoinOutcome::New);
        assert_eq!(met.len(), MAX_INTRODUCED, "the dead are better than nobody");
    }

    #[test]
    fn the_registry_is_bounded_and_the_longest_silent_makes_room() {
        let mut registry = registry();
        let full = u64::try_from(MAX_MEMBERS).unwrap();
        (0..full).for_each(|number| _ = registry.join(at(number / 1000), claim(&member(number))));
        assert_eq!(
            registry.join(at(10), claim(&member(full))),
            JoinOutcome::Unremembered,
            "all are alive"
        );
        assert_eq!(
            registry
                .introduce(at(10).instant, &member(full), JoinOutcome::Unremembered)
                .len(),
            MAX_INTRODUCED,
            "it is introduced all the same"
        );
        assert_eq!(
            registry.join(at(20), claim(&member(full))),
            JoinOutcome::New
        );
        assert_eq!(registry.listings(at(20).instant).len(), MAX_MEMBERS);
        assert!(
            (0..1000).any(|number| state(&registry, member(number).id, 20).is_none()),
            "one of the longest silent is gone"
        );
    }

    #[test]
    fn a_newcomer_meets_only_the_largest_network_also_after_a_restart() {
        let [large, small] = [1, 2].map(|id| NetworkTag::of(Uuid::from_u128(id << 96)));
        let mut registry = registry();
        for (number, network) in [(1, large), (2, large), (3, small), (4, NetworkTag::NONE)] {
            for network in [NetworkTag::NONE, network] {
                saved(&mut registry);
                let join = Join {
                    network: Some(network),
                    ..claim(&member(number))
                };
                registry.join(at(0), join);
            }
            assert_eq!(registry.is_saved(), number == 4, "a new network is written");
        }
        let rows = registry.members.values().map(Entry::to_row).collect();
        for mut registry in [Registry::new(at(0), rows, None, [8; 32]), registry] {
            let mut told = |number, second| {
                let members =
                    registry.introduce(at(second).instant, &member(number), JoinOutcome::New);
                Vec::from_iter((1..=4).filter(|other| members.contains(&member(*other))))
            };
            assert_eq!(
                [told(4, 1), told(3, 1), told(1, 1)],
                [vec![1, 2], vec![1, 2], vec![2, 3, 4]]
            );
            assert_eq!(
                told(1, 20),
                [2, 4],
                "a dead node of another network is left out"
            );
        }
    }

    #[test]
    fn exchanges_are_shown_for_a_minute_and_bounded() {
        let mut registry = registry();
        let node = member(1);
        let peers: BTreeSet<NodeId> = (10..500).map(|number| member(number).id).collect();
        registry.join(
            at(0),
            Join {
                exchanged: peers,
                ..claim(&node)
            },
        );
        registry.join(
            at(10),
            Join {
                exchanged: BTreeSet::from([member(2).id]),
                ..claim(&node)
            },
        );
        let exchanges = registry.listings(at(11).instant)[0].exchanges.clone();
        assert_eq!(exchanges.len(), MAX_EXCHANGES);
        assert!(exchanges.contains(&(member(2).id, at(10).wall)));
        assert_eq!(
            registry.listings(at(65).instant)[0].exchanges,
            [(member(2).id, at(10).wall)]
        );
        assert!(registry.listings(at(70).instant)[0].exchanges.is_empty());
    }

    #[test]
    fn after_a_restart_everybody_has_the_full_time_again() {
        let mut registry = registry();
        let node = member(1);
        registry.join(at(0), claim(&node));
        let rows = saved(&mut registry)
            .into_iter()
            .filter_map(|(_, row)| row)
            .collect();
        let later = Now {
            instant: Instant(0),
            wall: WallTime(at(1_000_000).wall.0),
        };
        let mut restarted = Registry::new(later, rows, None, [8; 32]);
        restarted.expire(at(14).instant);
        assert_eq!(state(&restarted, node.id, 14), Some(MemberState::Alive));
        assert_eq!(restarted.join(at(14), claim(&node)), JoinOutcome::Renewed);
    }
}
