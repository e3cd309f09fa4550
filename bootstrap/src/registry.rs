//! The bootstrap node's member list (the registry). It is a sans-I/O data structure: callers pass
//! in the time.
//!
//! A member registers by sending a **claim**: its address, its incarnation number (which orders its
//! claims, as in SWIM), and its state, `alive` or `left`. It renews the registration by sending the
//! same claim again every few seconds.
//!
//! 1. The registry marks a member as dead if the member has not renewed for `SILENCE`. Only users
//!    see this state. It is never sent to nodes, because they may still be able to reach the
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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_cdn_protocol::wire::{JOIN_PERIOD, Join};
use gossip_cdn_protocol::{Instant, Member, MemberState, NodeId, Now, WallTime};
use gossip_cdn_schema::map::Report;
use gossip_cdn_schema::time::rfc3339;
use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};

/// A member is shown as dead when it has not renewed for this long: three renewals of 5 s.
pub const SILENCE: Duration = Duration::from_secs(15);
/// A member is forgotten when it has not renewed for this long.
pub const MEMORY: Duration = Duration::from_secs(24 * 3600);
/// An exchange is shown for this long.
pub const EXCHANGE_RETENTION: Duration = Duration::from_secs(60);
/// Most members remembered.
pub const MAX_MEMBERS: usize = 10_000;
/// Most exchanges remembered of one member: those of about half a minute.
pub const MAX_EXCHANGES: usize = 64;
/// Most members told to a newcomer.
pub const INTRODUCED: usize = 256;
/// Members told at a renewal. A few random ones are enough for two halves of a network to find each
/// other, and 10,000 members that renew every 5 s cost 5 MB/s instead of 150.
pub const INTRODUCED_AGAIN: usize = 8;

/// A member's row on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// The member's claim.
    pub claim: Member,
    /// Whether it was silent for too long.
    pub dead: bool,
    /// When it was last heard, in milliseconds since 1970. A renewal does not update it on disk.
    pub last_seen: u64,
}

/// The changes that must go to disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Unsaved {
    /// Members with their new rows; `None` removes the row.
    pub members: Vec<(NodeId, Option<Saved>)>,
    /// The member that is named to found the log, if any.
    pub founder: Option<NodeId>,
}

/// The outcome of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Taken {
    /// The member was unknown.
    New,
    /// It replaces an older claim, or the member was dead.
    Changed,
    /// It equals the claim that is held.
    Renewed,
    /// It is older than the claim that is held.
    Stale,
    /// There was no room for it.
    Unremembered,
}

/// A member as it is shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// Its claim, with the state that the registry judges.
    pub member: Member,
    /// Its last report, if it sent one since the start of this process.
    pub report: Report,
    /// When it was last heard.
    pub last_seen: WallTime,
    /// The nodes it exchanged with lately, and when it reported that.
    pub exchanges: Vec<(NodeId, WallTime)>,
}

#[derive(Debug)]
struct Entry {
    claim: Member,
    dead: bool,
    heard: Instant,
    last_seen: WallTime,
    report: Report,
    exchanges: BTreeMap<NodeId, Now>,
}

impl Entry {
    fn state(&self, now: Instant) -> MemberState {
        match self.claim.state {
            MemberState::Left => MemberState::Left,
            MemberState::Alive
            | MemberState::Suspect
            | MemberState::Dead
            | MemberState::Forgotten => {
                let silent = self.dead || now.since(self.heard) >= SILENCE;
                if silent {
                    MemberState::Dead
                } else {
                    MemberState::Alive
                }
            }
        }
    }
}

/// The members of a network.
#[derive(Debug)]
pub struct Registry {
    members: BTreeMap<NodeId, Entry>,
    /// The member that was named, or the first that reported a log.
    founder: Option<NodeId>,
    /// When this process received its first claim. Members may have been unable to reach it before.
    first_claim: Option<Instant>,
    /// Members whose rows on disk are out of date.
    unsaved: BTreeSet<NodeId>,
    random: ChaCha8Rng,
}

impl Registry {
    /// Starts from the rows that were found on disk.
    pub fn new(now: Now, saved: Vec<Saved>, founder: Option<NodeId>, seed: [u8; 32]) -> Self {
        let entry = |saved: Saved| Entry {
            claim: saved.claim,
            dead: saved.dead,
            heard: now.instant,
            last_seen: WallTime(saved.last_seen),
            report: Report::default(),
            exchanges: BTreeMap::new(),
        };
        let members = saved
            .into_iter()
            .map(|saved| (saved.claim.id, entry(saved)))
            .collect();
        Self {
            members,
            founder,
            first_claim: None,
            unsaved: BTreeSet::new(),
            random: ChaCha8Rng::from_seed(seed),
        }
    }

    /// Applies a member's claim. The claim has been validated.
    pub fn join(&mut self, now: Now, join: Join) -> Taken {
        let id = join.member.id;
        let taken = match self.members.get(&id) {
            None => Taken::New,
            Some(held) if is_stale(&join.member, &held.claim) => return Taken::Stale,
            Some(held) if join.member != held.claim || held.dead => Taken::Changed,
            Some(_) => Taken::Renewed,
        };
        if taken == Taken::New && !self.make_room(now.instant) {
            return Taken::Unremembered;
        }
        let mut exchanges = self
            .members
            .remove(&id)
            .map(|held| held.exchanges)
            .unwrap_or_default();
        let Join {
            member,
            records,
            block_bytes,
            root,
            wanted,
            messages,
            program,
            exchanged,
            log,
            may_found: _,
        } = join;
        remember_exchanges(&mut exchanges, now, exchanged);
        let (version, blobs) = program
            .map(|program| (program.version, program.blobs))
            .unzip();
        let report = Report {
            protocol: None,
            name: None,
            version,
            blobs,
            records: Some(records),
            block_bytes: Some(block_bytes),
            wanted: Some(wanted),
            messages: Some(messages),
            history: log,
            root: Some(root.to_string()),
            unready: None,
            reported: Some(rfc3339(now.wall)),
        };
        let entry = Entry {
            claim: member,
            dead: false,
            heard: now.instant,
            last_seen: now.wall,
            report,
            exchanges,
        };
        self.members.insert(id, entry);
        if taken != Taken::Renewed {
            self.unsaved.insert(id);
        }
        taken
    }

    /// Whether the sender of `join` is to found the log.
    pub fn names(&mut self, now: Instant, join: &Join, taken: Taken) -> bool {
        let remembered = !matches!(taken, Taken::Stale | Taken::Unremembered);
        // The named member was lost before another one joined its log.
        let is_lost = |founder: NodeId| {
            self.members
                .get(&founder)
                .is_some_and(|held| !held.state(now).is_live())
        };
        if self.founder.is_some_and(is_lost)
            && self
                .members
                .values()
                .all(|held| held.report.history.is_none())
        {
            self.founder = None;
        }
        let has_heard_everybody = now.since(*self.first_claim.get_or_insert(now)) >= JOIN_PERIOD;
        if self.founder.is_none()
            && remembered
            && (join.log.is_some() || join.may_found && has_heard_everybody)
        {
            self.founder = Some(join.member.id);
            self.unsaved.insert(join.member.id);
        }
        // An answer may have been lost, so the named member is told again until it belongs to a
        // log.
        self.founder == Some(join.member.id) && join.log.is_none()
    }

    /// The members to introduce to `asking`: the claim about itself if it differs, then live
    /// members, then others. If there are more than the bound, chance picks.
    pub fn introduce(&mut self, now: Instant, asking: &Member, taken: Taken) -> Vec<Member> {
        let bound = match taken {
            Taken::New | Taken::Changed | Taken::Stale | Taken::Unremembered => INTRODUCED,
            Taken::Renewed => INTRODUCED_AGAIN,
        };
        let itself = self
            .members
            .get(&asking.id)
            .filter(|held| held.claim != *asking)
            .map(|held| held.claim.clone());
        let mut introduced: Vec<Member> = itself.into_iter().collect();
        for live in [true, false] {
            let others = self
                .members
                .values()
                .filter(|held| held.claim.id != asking.id && held.state(now).is_live() == live);
            let room = bound.saturating_sub(introduced.len());
            introduced.extend(
                others
                    .sample(&mut self.random, room)
                    .into_iter()
                    .map(|held| held.claim.clone()),
            );
        }
        introduced
    }

    /// Marks silent members as dead, and forgets those that were silent for [`MEMORY`]. Returns the
    /// members that died.
    pub fn expire(&mut self, now: Instant) -> Vec<NodeId> {
        let mut died = Vec::new();
        let forgotten = self
            .members
            .extract_if(.., |_, held| now.since(held.heard) >= MEMORY)
            .map(|(id, _)| id);
        self.unsaved.extend(forgotten);
        for (id, held) in &mut self.members {
            held.exchanges
                .retain(|_, said| now.since(said.instant) < EXCHANGE_RETENTION);
            if held.state(now) == MemberState::Dead && !held.dead {
                held.dead = true;
                self.unsaved.insert(*id);
                died.push(*id);
            }
        }
        died
    }

    /// Whether nothing has to go to disk.
    pub fn is_saved(&self) -> bool {
        self.unsaved.is_empty()
    }

    /// Takes the changes that must go to disk. If they cannot be written, give them back to
    /// [`Registry::keep_unsaved`].
    pub fn take_unsaved(&mut self) -> Unsaved {
        let saved = |held: &Entry| Saved {
            claim: held.claim.clone(),
            dead: held.dead,
            last_seen: held.last_seen.0,
        };
        let members = std::mem::take(&mut self.unsaved)
            .into_iter()
            .map(|id| (id, self.members.get(&id).map(saved)))
            .collect();
        Unsaved {
            members,
            founder: self.founder,
        }
    }

    /// Keeps changes that could not be written for the next attempt.
    pub fn keep_unsaved(&mut self, failed: Unsaved) {
        self.unsaved
            .extend(failed.members.into_iter().map(|(id, _)| id));
    }

    /// All members, in the order of their ids.
    pub fn shown(&self, now: Instant) -> Vec<Listing> {
        let fresh = |said: &Now| now.since(said.instant) < EXCHANGE_RETENTION;
        let shown = |held: &Entry| Listing {
            member: Member {
                state: held.state(now),
                ..held.claim.clone()
            },
            report: held.report.clone(),
            last_seen: held.last_seen,
            exchanges: held
                .exchanges
                .iter()
                .filter(|(_, said)| fresh(said))
                .map(|(id, said)| (*id, said.wall))
                .collect(),
        };
        self.members.values().map(shown).collect()
    }

    /// How many members are alive, dead, and departed.
    pub fn counts(&self, now: Instant) -> [(MemberState, u64); 3] {
        let count = |state| {
            (
                state,
                self.members
                    .values()
                    .map(|held| u64::from(held.state(now) == state))
                    .sum(),
            )
        };
        [
            count(MemberState::Alive),
            count(MemberState::Dead),
            count(MemberState::Left),
        ]
    }

    /// Makes room for one more member. Returns false if all are alive.
    fn make_room(&mut self, now: Instant) -> bool {
        if self.members.len() < MAX_MEMBERS {
            return true;
        }
        let gone = self
            .members
            .values()
            .filter(|held| !held.state(now).is_live());
        let Some(longest) = gone.min_by_key(|held| held.heard).map(|held| held.claim.id) else {
            return false;
        };
        self.members.remove(&longest);
        self.unsaved.insert(longest);
        true
    }
}

/// Whether `held` overrides `claim`. A node has one address in each incarnation.
fn is_stale(claim: &Member, held: &Member) -> bool {
    let elsewhere = claim.incarnation == held.incarnation && claim.address != held.address;
    elsewhere || (claim.incarnation, claim.state) < (held.incarnation, held.state)
}

fn remember_exchanges(
    exchanges: &mut BTreeMap<NodeId, Now>,
    now: Now,
    exchanged: BTreeSet<NodeId>,
) {
    exchanges.extend(exchanged.into_iter().map(|peer| (peer, now)));
    while exchanges.len() > MAX_EXCHANGES {
        let Some(oldest) = exchanges
            .iter()
            .min_by_key(|(_, said)| said.instant)
            .map(|(peer, _)| *peer)
        else {
            return;
        };
        exchanges.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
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
        let taken = registry.join(at(second), join.clone());
        registry.names(at(second).instant, &join, taken)
    }

    fn state(registry: &Registry, id: NodeId, now: u64) -> Option<MemberState> {
        registry
            .shown(at(now).instant)
            .into_iter()
            .find(|shown| shown.member.id == id)
            .map(|shown| shown.member.state)
    }

    fn saved(registry: &mut Registry) -> Vec<(NodeId, Option<Saved>)> {
        registry.take_unsaved().members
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
            let taken = registry.join(at(10), join.clone());
            registry.names(at(10).instant, &join, taken)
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
        let dead = Saved {
            claim: member(1),
            dead: true,
            last_seen: 0,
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
        assert_eq!(registry.join(at(0), claim(&node)), Taken::New);
        assert_eq!(saved(&mut registry).len(), 1);
        for seconds in (5..100).step_by(5) {
            assert_eq!(registry.join(at(seconds), claim(&node)), Taken::Renewed);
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
            matches!(&death[..], [(id, Some(Saved { dead: true, .. }))] if *id == node.id),
            "{death:?}"
        );
        assert_eq!(registry.join(at(22), claim(&node)), Taken::Changed);
        assert!(matches!(
            &saved(&mut registry)[..],
            [(_, Some(Saved { dead: false, .. }))]
        ));
        registry.expire(at(22 + 24 * 3600).instant);
        assert!(matches!(&saved(&mut registry)[..], [(_, None)]));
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
        assert_eq!(registry.join(at(0), claim(&node)), Taken::New);
        assert_eq!(registry.join(at(1), claim(&moved)), Taken::Changed);
        assert_eq!(registry.join(at(2), claim(&node)), Taken::Stale);
        assert_eq!(registry.shown(at(2).instant)[0].member, moved);
        assert_eq!(
            registry.introduce(at(2).instant, &node, Taken::Stale),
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
        assert_eq!(registry.join(at(0), claim(&node)), Taken::New);
        for state in [MemberState::Alive, MemberState::Left] {
            let copy = Member {
                state,
                ..copy.clone()
            };
            assert_eq!(registry.join(at(1), claim(&copy)), Taken::Stale);
            assert_eq!(
                registry.introduce(at(1).instant, &copy, Taken::Stale),
                std::slice::from_ref(&node)
            );
        }
        assert_eq!(registry.join(at(2), claim(&node)), Taken::Renewed);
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
        assert_eq!(registry.join(at(1), claim(&left)), Taken::Changed);
        assert_eq!(
            registry.join(at(2), claim(&node)),
            Taken::Stale,
            "a renewal that was late"
        );
        assert_eq!(state(&registry, node.id, 60), Some(MemberState::Left));
        let again = Member {
            incarnation: 2,
            ..node.clone()
        };
        assert_eq!(registry.join(at(61), claim(&again)), Taken::Changed);
        assert_eq!(state(&registry, node.id, 62), Some(MemberState::Alive));
    }

    #[test]
    fn the_judgement_of_the_bootstrap_is_never_told_to_nodes() {
        let mut registry = registry();
        let silent = member(1);
        let newcomer = member(2);
        registry.join(at(0), claim(&silent));
        registry.expire(at(60).instant);
        let taken = registry.join(at(60), claim(&newcomer));
        assert_eq!(state(&registry, silent.id, 60), Some(MemberState::Dead));
        assert_eq!(
            registry.introduce(at(60).instant, &newcomer, taken),
            [silent]
        );
    }

    #[test]
    fn a_newcomer_meets_the_living_first_and_a_bounded_number() {
        let mut registry = registry();
        (0..100).for_each(|number| _ = registry.join(at(0), claim(&member(number))));
        (100..400).for_each(|number| _ = registry.join(at(20), claim(&member(number))));
        let newcomer = member(1000);
        let met = registry.introduce(at(21).instant, &newcomer, Taken::New);
        let living: BTreeSet<NodeId> = (100..400).map(|number| member(number).id).collect();
        assert_eq!(met.len(), INTRODUCED);
        assert!(met.iter().all(|member| living.contains(&member.id)));
        assert_ne!(
            met,
            registry.introduce(at(21).instant, &newcomer, Taken::New),
            "a random choice"
        );
        assert_eq!(
            registry
                .introduce(at(21).instant, &newcomer, Taken::Renewed)
                .len(),
            INTRODUCED_AGAIN
        );
        let met = registry.introduce(at(60).instant, &newcomer, Taken::New);
        assert_eq!(met.len(), INTRODUCED, "the dead are better than nobody");
    }

    #[test]
    fn the_registry_is_bounded_and_the_longest_silent_makes_room() {
        let mut registry = registry();
        let full = u64::try_from(MAX_MEMBERS).unwrap();
        (0..full).for_each(|number| _ = registry.join(at(number / 1000), claim(&member(number))));
        assert_eq!(
            registry.join(at(10), claim(&member(full))),
            Taken::Unremembered,
            "all are alive"
        );
        assert_eq!(
            registry
                .introduce(at(10).instant, &member(full), Taken::Unremembered)
                .len(),
            INTRODUCED,
            "it is introduced all the same"
        );
        assert_eq!(registry.join(at(20), claim(&member(full))), Taken::New);
        assert_eq!(registry.shown(at(20).instant).len(), MAX_MEMBERS);
        assert!(
            (0..1000).any(|number| state(&registry, member(number).id, 20).is_none()),
            "one of the longest silent is gone"
        );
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
        let exchanges = registry.shown(at(11).instant)[0].exchanges.clone();
        assert_eq!(exchanges.len(), MAX_EXCHANGES);
        assert!(exchanges.contains(&(member(2).id, at(10).wall)));
        assert_eq!(
            registry.shown(at(65).instant)[0].exchanges,
            [(member(2).id, at(10).wall)]
        );
        assert!(registry.shown(at(70).instant)[0].exchanges.is_empty());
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
        assert_eq!(restarted.join(at(14), claim(&node)), Taken::Renewed);
    }
}
