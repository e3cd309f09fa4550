//! Tests the state transitions of a voter (a Paxos acceptor): Start, Confirm, Update, Received,
//! Commit and Rollback.

use std::assert_matches;
use std::collections::BTreeSet;

use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;

use super::super::*;
use crate::calls::PeerCall;
use crate::log::disk::{LogChange, Remembered};
use crate::log::epoch::Epoch;
use crate::log::message::tests::message;
use crate::log::message::{Body, Channel, Frontier, MAX_BODY, Message};
use crate::log::ordered::{
    Ballot, Batch, ELECTION_TIMEOUT, Entry, MAX_ELECTION_TIMEOUT, Ordered, OrderedEffect,
    PARTICIPATION_TIMEOUT, Step, TAKEOVER_SLOTS, Vote,
};
use crate::model::fixture::node;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::wire;

/// One of three voters, with a disk that writes at once.
struct Voter {
    machine: Ordered,
    now: Instant,
    rng: ChaCha8Rng,
    persisted: Vec<LogChange>,
    did: Vec<OrderedEffect>,
}

pub(super) const ME: u8 = 1;
pub(super) const OTHER: u8 = 2;
pub(super) const THIRD: u8 = 3;
pub(super) const CALL: PeerCall = PeerCall(7);

fn ready(_: &Frontier) -> bool {
    true
}

fn ballot(round: u64, place: u8) -> Ballot {
    Ballot {
        round,
        node: node(place),
    }
}

pub(super) fn batch(place: u8, sequence: u64) -> Batch {
    Batch::of(vec![Entry::Message(message(
        place,
        Channel::Ordered,
        sequence,
        &[],
    ))])
}

impl Voter {
    fn new() -> Self {
        let epoch = Epoch {
            number: 1,
            voters: [ME, OTHER, THIRD].map(node).into(),
        };
        let machine = Ordered::new(node(ME), epoch, Remembered::default(), Instant(0));
        Self {
            machine,
            now: Instant(0),
            rng: ChaCha8Rng::seed_from_u64(1),
            persisted: vec![],
            did: vec![],
        }
    }

    fn with(
        &mut self,
        act: impl FnOnce(&mut Ordered, Instant, &mut ChaCha8Rng, &mut Vec<OrderedEffect>),
    ) -> Vec<OrderedEffect> {
        self.did.clear();
        let mut out = Vec::new();
        act(&mut self.machine, self.now, &mut self.rng, &mut out);
        while !out.is_empty() {
            for effect in std::mem::take(&mut out) {
                if let OrderedEffect::Persist(change) = effect {
                    self.persisted.push(change);
                    self.machine.on_persisted(self.now, &ready, &mut out);
                } else {
                    self.did.push(effect);
                }
            }
            self.machine.check();
        }
        std::mem::take(&mut self.did)
    }

    fn state(&self) -> State {
        self.machine.transaction.state()
    }

    fn hears(&mut self, from: u8, step: Step) -> Vec<OrderedEffect> {
        self.with(|machine, now, _, out| machine.on_step(now, node(from), CALL, step, out))
    }

    fn is_answered(&mut self, from: u8, vote: Vote) -> Vec<OrderedEffect> {
        self.with(|machine, now, _, out| machine.on_vote(now, node(from), vote, &ready, out))
    }

    fn is_given(&mut self, message: Message) -> Vec<OrderedEffect> {
        self.with(|machine, now, _, out| {
            machine.on_message(message, now);
            machine.proceed(now, &ready, out);
        })
    }

    /// Waits until a deadline makes the voter send or persist something, or changes its state.
    /// Messages that it hands over do not count.
    fn waits(&mut self) -> Vec<OrderedEffect> {
        let before = self.state();
        let persisted = self.persisted.len();
        for _ in 0..64 {
            self.now = self
                .now
                .max(self.machine.deadline().expect("something is awaited"));
            let did = self.with(|machine, now, rng, out| machine.on_deadline(now, rng, out));
            let handed = did
                .iter()
                .all(|effect| matches!(effect, OrderedEffect::HandOver(..)));
            if !(did.is_empty() || handed)
                || self.state() != before
                || self.persisted.len() > persisted
            {
                return did;
            }
        }
        panic!("nothing happened in {before:?}");
    }

    /// A voter in the state in which a row of the table begins.
    fn leading(state: State) -> Self {
        let mut voter = Self::new();
        voter.is_given(message(ME, Channel::Ordered, 1, &[]));
        if state != State::IncomingMessageReceived {
            voter.waits();
        }
        if state == State::UpdatingRemote {
            voter.is_answered(OTHER, confirm(ballot(1, ME)));
        }
        assert_eq!(voter.state(), state);
        voter
    }

    fn participating(state: State) -> Self {
        let mut voter = Self::new();
        if state != State::Connected {
            voter.hears(
                OTHER,
                Step::Start {
                    ballot: ballot(1, OTHER),
                    slot: 1,
                },
            );
        }
        if state == State::UpdatedByRemote {
            voter.hears(OTHER, update(ballot(1, OTHER), 1, batch(OTHER, 1)));
        }
        assert_eq!(voter.state(), state);
        voter
    }
}

fn update(ballot: Ballot, slot: u64, batch: Batch) -> Step {
    Step::Update {
        ballot,
        slot,
        batch,
        commit: false,
    }
}

/// An Update that carries the Commit of the slot before.
fn update_after(ballot: Ballot, slot: u64, batch: Batch) -> Step {
    Step::Update {
        ballot,
        slot,
        batch,
        commit: true,
    }
}

fn confirm(ballot: Ballot) -> Vote {
    Vote::Confirm {
        ballot,
        accepted: BTreeMap::new(),
        decided: 0,
    }
}

/// The step, sent to both other voters in the order of their ids.
fn to_both(step: &Step) -> Vec<OrderedEffect> {
    let others: BTreeSet<NodeId> = [OTHER, THIRD].map(node).into();
    others
        .into_iter()
        .map(|voter| OrderedEffect::Ask(voter, step.clone()))
        .collect()
}

fn is_decided(did: &[OrderedEffect], of: &Batch) -> bool {
    did.iter()
        .any(|effect| matches!(effect, OrderedEffect::Decided(1, batch) if batch == of))
}

const LEADING: [State; 3] = [
    State::IncomingMessageReceived,
    State::StartedTransaction,
    State::UpdatingRemote,
];
const PARTICIPATING: [State; 3] = [
    State::Connected,
    State::InTransaction,
    State::UpdatedByRemote,
];

#[test]
fn without_a_signal_a_connected_node_stays_and_does_nothing() {
    let voter = Voter::new();
    assert_eq!(
        (voter.state(), voter.machine.deadline()),
        (State::Connected, None)
    );
}

#[test]
fn start_received_is_promised_durably() {
    let mut voter = Voter::participating(State::Connected);
    let did = voter.hears(
        OTHER,
        Step::Start {
            ballot: ballot(1, OTHER),
            slot: 1,
        },
    );
    assert_eq!(
        did,
        [OrderedEffect::Answer(CALL, confirm(ballot(1, OTHER)))]
    );
    assert_eq!(voter.persisted, [LogChange::Promise(ballot(1, OTHER))]);
    assert_eq!(voter.state(), State::InTransaction);
}

#[test]
fn update_received_is_stored_durably_and_acknowledged() {
    let mut voter = Voter::participating(State::InTransaction);
    let did = voter.hears(OTHER, update(ballot(1, OTHER), 1, batch(OTHER, 1)));
    assert_eq!(
        did,
        [OrderedEffect::Answer(
            CALL,
            Vote::Received {
                ballot: ballot(1, OTHER),
                slot: 1
            }
        )]
    );
    assert_matches!(voter.persisted.last(), Some(LogChange::Accept(1, accepted)) if accepted.batch == batch(OTHER, 1));
    assert_eq!(voter.state(), State::UpdatedByRemote);
}

#[test]
fn commit_received_fixes_the_slot() {
    let mut voter = Voter::participating(State::UpdatedByRemote);
    let of = batch(OTHER, 1);
    let ballot = ballot(1, OTHER);
    let did = voter.hears(OTHER, Step::Commit { ballot, slot: 1 });
    assert!(is_decided(&did, &of) && did.contains(&OrderedEffect::Answer(CALL, Vote::Taken)));
    assert_eq!(
        (voter.state(), voter.machine.decided()),
        (State::Connected, 1)
    );
}

#[test]
fn an_update_may_come_behind_its_commit() {
    let mut voter = Voter::participating(State::InTransaction);
    let of = batch(OTHER, 1);
    let ballot = ballot(1, OTHER);
    let did = voter.hears(OTHER, Step::Commit { ballot, slot: 1 });
    assert_eq!(
        did,
        [
            OrderedEffect::Behind(node(OTHER), 1),
            OrderedEffect::Answer(CALL, Vote::Taken)
        ]
    );
    assert!(is_decided(
        &voter.hears(OTHER, update(ballot, 1, of.clone())),
        &of
    ));
    assert_eq!(
        (voter.state(), voter.machine.decided()),
        (State::Connected, 1)
    );
}

#[test]
fn rollback_received_keeps_what_was_accepted_until_the_slot_is_decided() {
    let mut voter = Voter::participating(State::UpdatedByRemote);
    voter.hears(
        OTHER,
        Step::Rollback {
            ballot: ballot(1, OTHER),
        },
    );
    assert_eq!(voter.state(), State::Connected);
    let did = voter.hears(
        THIRD,
        Step::Start {
            ballot: ballot(2, THIRD),
            slot: 1,
        },
    );
    let Some(OrderedEffect::Answer(CALL, Vote::Confirm { accepted, .. })) = did.last() else {
        panic!("{did:?}")
    };
    assert_eq!(accepted[&1].batch, batch(OTHER, 1));
}

#[test]
fn a_message_that_arrives_is_kept_for_the_update() {
    let mut voter = Voter::new();
    voter.is_given(message(ME, Channel::Ordered, 1, &[]));
    assert_eq!(
        (voter.state(), voter.machine.waiting().count()),
        (State::IncomingMessageReceived, 1)
    );
}

#[test]
fn start_sent_awaits_confirmations() {
    let mut voter = Voter::leading(State::IncomingMessageReceived);
    let did = voter.waits();
    let start = Step::Start {
        ballot: ballot(1, ME),
        slot: 1,
    };
    assert_eq!(did, to_both(&start));
    assert_eq!(
        voter.persisted,
        [LogChange::Promise(ballot(1, ME))],
        "it confirms for itself, durably"
    );
    assert_eq!(voter.state(), State::StartedTransaction);
    assert!(
        voter.now.0 >= u64::try_from(ELECTION_TIMEOUT.as_micros()).expect("short"),
        "not before a silence"
    );
}

#[test]
fn with_a_majority_of_confirmations_the_update_goes_out() {
    let mut voter = Voter::leading(State::StartedTransaction);
    let did = voter.is_answered(OTHER, confirm(ballot(1, ME)));
    let update = update(ballot(1, ME), 1, batch(ME, 1));
    assert_eq!(did, to_both(&update));
    assert_eq!(voter.state(), State::UpdatingRemote);
}

#[test]
fn what_somebody_who_confirms_knows_decided_is_learned_before_anything_is_proposed() {
    let mut voter = Voter::leading(State::StartedTransaction);
    let did = voter.is_answered(
        OTHER,
        Vote::Confirm {
            ballot: ballot(1, ME),
            accepted: BTreeMap::new(),
            decided: 2,
        },
    );
    assert_eq!(did, [OrderedEffect::Behind(node(OTHER), 2)]);
    for slot in [1, 2] {
        assert_eq!(voter.state(), State::StartedTransaction);
        voter.with(|machine, now, _, out| machine.on_decided(now, slot, batch(OTHER, slot), out));
    }
    let did = voter.with(|machine, now, _, out| machine.proceed(now, &ready, out));
    assert_eq!(did, to_both(&update(ballot(1, ME), 3, batch(ME, 1))));
}

#[test]
fn without_a_majority_in_time_it_rolls_back_and_tries_again_after_a_pause_that_grows() {
    let mut voter = Voter::leading(State::UpdatingRemote);
    let mut pauses = Vec::new();
    for round in 1..=6 {
        let did = voter.waits();
        let rollback = to_both(&Step::Rollback {
            ballot: ballot(round, ME),
        });
        assert!(did.starts_with(&rollback), "{did:?}");
        assert_eq!(
            (voter.state(), voter.machine.waiting().count()),
            (State::Connected, 1),
            "the message stays"
        );
        let since = voter.now;
        voter.waits();
        pauses.push(voter.now.since(since));
        assert_eq!(
            voter.state(),
            State::StartedTransaction,
            "and is tried again"
        );
    }
    assert!(
        pauses[0] >= 2 * ELECTION_TIMEOUT
            && pauses[4] >= MAX_ELECTION_TIMEOUT
            && pauses[5] < 2 * MAX_ELECTION_TIMEOUT,
        "{pauses:?}"
    );
}

#[test]
fn with_a_majority_of_acknowledgements_it_commits() {
    let mut voter = Voter::leading(State::UpdatingRemote);
    let did = voter.is_answered(
        OTHER,
        Vote::Received {
            ballot: ballot(1, ME),
            slot: 1,
        },
    );
    assert!(is_decided(&did, &batch(ME, 1)), "{did:?}");
    assert_eq!(
        voter.waits(),
        to_both(&Step::Commit {
            ballot: ballot(1, ME),
            slot: 1
        }),
        "nothing follows that it could go along with"
    );
    assert_eq!(
        (voter.state(), voter.machine.deadline()),
        (State::Connected, None)
    );
}

/// A message that takes six times as many bytes in a call as its body has.
fn large(sequence: u64) -> Message {
    Message {
        body: Body::of(vec![0; MAX_BODY]),
        ..message(ME, Channel::Ordered, sequence, &[])
    }
}

#[test]
fn no_batch_is_longer_than_a_call_may_be() {
    let mut voter = Voter::leading(State::UpdatingRemote);
    (2..=40).for_each(|sequence| drop(voter.is_given(large(sequence))));
    let did = voter.is_answered(
        OTHER,
        Vote::Received {
            ballot: ballot(1, ME),
            slot: 1,
        },
    );
    let updates: Vec<&Step> = did
        .iter()
        .filter_map(|effect| {
            if let OrderedEffect::Ask(_, step @ Step::Update { .. }) = effect {
                Some(step)
            } else {
                None
            }
        })
        .collect();
    assert!(!updates.is_empty());
    for update in updates {
        let length = serde_json::to_vec(update).expect("serialises").len();
        assert!(
            (8 * MAX_BODY..wire::MAX_BODY / 4).contains(&length),
            "{length}"
        );
    }
}

#[test]
fn a_voter_whose_messages_stand_alone_leads_itself() {
    let takes = |voter: &mut Voter, slot, of: Batch| {
        voter.hears(OTHER, update(ballot(1, OTHER), slot, of));
        voter.hears(
            OTHER,
            Step::Commit {
                ballot: ballot(1, OTHER),
                slot,
            },
        );
        assert_eq!(voter.machine.decided(), slot);
    };
    let mut voter = Voter::participating(State::InTransaction);
    // Slots that the voter learns while it catches up do not count.
    for slot in 1..=100 {
        voter.with(|machine, now, _, out| machine.on_decided(now, slot, batch(ME, slot), out));
    }
    takes(&mut voter, 101, batch(ME, 101));
    takes(&mut voter, 102, batch(OTHER, 1));
    for slot in 103..=u64::from(TAKEOVER_SLOTS) + 102 {
        assert_eq!(
            voter.machine.leader(),
            Some(node(OTHER)),
            "another had one in between: {slot}"
        );
        takes(&mut voter, slot, batch(ME, slot - 1));
    }
    assert_eq!(
        (voter.state(), voter.machine.leader()),
        (State::StartedTransaction, Some(node(ME)))
    );
}

#[test]
fn the_commit_goes_along_with_the_next_batch_where_there_is_one() {
    let mut voter = Voter::leading(State::UpdatingRemote);
    voter.is_given(message(ME, Channel::Ordered, 2, &[]));
    let did = voter.is_answered(
        OTHER,
        Vote::Received {
            ballot: ballot(1, ME),
            slot: 1,
        },
    );
    let update = to_both(&update_after(ballot(1, ME), 2, batch(ME, 2)));
    assert!(
        is_decided(&did, &batch(ME, 1)) && update.iter().all(|update| did.contains(update)),
        "{did:?}"
    );
    assert!(
        !did.iter()
            .any(|effect| matches!(effect, OrderedEffect::Ask(_, Step::Commit { .. }))),
        "{did:?}"
    );
    assert_eq!(voter.state(), State::UpdatingRemote);
}

#[test]
fn a_batch_that_brings_a_commit_decides_the_slot_before_if_that_is_the_one_held() {
    for (round, decides) in [(1, true), (2, false)] {
        let mut voter = Voter::participating(State::UpdatedByRemote);
        let did = voter.hears(
            OTHER,
            update_after(ballot(round, OTHER), 2, batch(OTHER, 2)),
        );
        assert_eq!(is_decided(&did, &batch(OTHER, 1)), decides, "{did:?}");
        assert_eq!(
            did.contains(&OrderedEffect::Behind(node(OTHER), 1)),
            !decides,
            "{did:?}"
        );
        assert!(
            did.contains(&OrderedEffect::Answer(
                CALL,
                Vote::Received {
                    ballot: ballot(round, OTHER),
                    slot: 2
                }
            )),
            "{did:?}"
        );
        assert_eq!(voter.state(), State::UpdatedByRemote);
    }
}

#[test]
fn a_leader_gives_way_to_a_greater_ballot_and_hands_its_messages_over() {
    for state in LEADING {
        let mut voter = Voter::leading(state);
        let did = voter.hears(
            OTHER,
            Step::Start {
                ballot: ballot(9, OTHER),
                slot: 1,
            },
        );
        let rolled_back = did.contains(&OrderedEffect::Ask(
            node(THIRD),
            Step::Rollback {
                ballot: ballot(1, ME),
            },
        ));
        assert_eq!(
            rolled_back,
            state != State::IncomingMessageReceived,
            "{state:?}"
        );
        assert_matches!(did.last(), Some(OrderedEffect::Answer(CALL, Vote::Confirm { ballot: confirmed, .. })) if *confirmed == ballot(9, OTHER));
        assert_eq!(
            voter.machine.transaction.participant,
            State::InTransaction,
            "{state:?}"
        );
        let did = voter.with(|machine, now, rng, out| machine.on_deadline(now, rng, out));
        assert_eq!(
            did,
            [OrderedEffect::HandOver(
                node(OTHER),
                vec![message(ME, Channel::Ordered, 1, &[])]
            )],
            "{state:?}"
        );
    }
}

#[test]
fn a_participant_follows_a_greater_ballot_and_reports_what_it_accepted() {
    for state in [State::InTransaction, State::UpdatedByRemote] {
        let mut voter = Voter::participating(state);
        let did = voter.hears(
            THIRD,
            Step::Start {
                ballot: ballot(2, THIRD),
                slot: 1,
            },
        );
        let Some(OrderedEffect::Answer(CALL, Vote::Confirm { accepted, .. })) = did.last() else {
            panic!("{did:?}")
        };
        assert_eq!(accepted.contains_key(&1), state == State::UpdatedByRemote);
        assert_eq!(voter.state(), State::InTransaction);
    }
}

#[test]
fn an_older_ballot_is_refused_in_every_state_and_changes_nothing() {
    let leading = LEADING.into_iter().skip(1).map(Voter::leading);
    let participating = PARTICIPATING.into_iter().skip(1).map(Voter::participating);
    for mut voter in leading.chain(participating) {
        let state = voter.state();
        let persisted = voter.persisted.len();
        let promised = if LEADING.contains(&state) {
            ballot(1, ME)
        } else {
            ballot(1, OTHER)
        };
        let older = ballot(0, THIRD);
        for step in [
            Step::Start {
                ballot: older,
                slot: 1,
            },
            update(older, 1, batch(THIRD, 1)),
        ] {
            let did = voter.hears(THIRD, step);
            assert_eq!(
                did,
                [OrderedEffect::Answer(CALL, Vote::Refused { promised })],
                "{state:?}"
            );
        }
        assert_eq!((voter.state(), voter.persisted.len()), (state, persisted));
    }
}

#[test]
fn an_update_of_the_ballot_followed_needs_no_start() {
    let mut voter = Voter::participating(State::UpdatedByRemote);
    voter.hears(
        OTHER,
        Step::Commit {
            ballot: ballot(1, OTHER),
            slot: 1,
        },
    );
    assert_eq!(voter.state(), State::Connected);
    let did = voter.hears(OTHER, update(ballot(1, OTHER), 2, batch(OTHER, 2)));
    assert_eq!(
        did,
        [OrderedEffect::Answer(
            CALL,
            Vote::Received {
                ballot: ballot(1, OTHER),
                slot: 2
            }
        )]
    );
    assert_eq!(voter.state(), State::UpdatedByRemote);
}

#[test]
fn a_commit_of_what_is_not_held_is_asked_for_in_every_state() {
    for state in PARTICIPATING {
        let mut voter = Voter::participating(state);
        let did = voter.hears(
            OTHER,
            Step::Commit {
                ballot: ballot(2, OTHER),
                slot: 1,
            },
        );
        assert!(
            did.contains(&OrderedEffect::Behind(node(OTHER), 1)) && voter.machine.decided() == 0,
            "{state:?}"
        );
        voter.with(|machine, now, _, out| machine.on_decided(now, 1, batch(OTHER, 9), out));
        assert_eq!(
            (voter.state(), voter.machine.decided()),
            (State::Connected, 1),
            "{state:?}"
        );
    }
}

#[test]
fn a_commit_of_another_ends_what_this_node_proposed_or_was_about_to() {
    for state in [State::IncomingMessageReceived, State::UpdatingRemote] {
        let mut voter = Voter::leading(state);
        voter.with(|machine, now, _, out| machine.on_decided(now, 1, batch(OTHER, 1), out));
        assert_eq!(
            (voter.state(), voter.machine.waiting().count()),
            (State::Connected, 1),
            "{state:?}"
        );
    }
}

#[test]
fn a_start_without_a_majority_is_rolled_back() {
    let mut voter = Voter::leading(State::StartedTransaction);
    let did = voter.waits();
    assert!(did.contains(&OrderedEffect::Ask(
        node(OTHER),
        Step::Rollback {
            ballot: ballot(1, ME)
        }
    )));
    assert_eq!(voter.state(), State::Connected);
}

#[test]
fn a_refusal_is_a_rollback_and_the_next_ballot_is_greater() {
    for state in [State::StartedTransaction, State::UpdatingRemote] {
        let mut voter = Voter::leading(state);
        voter.is_answered(
            OTHER,
            Vote::Refused {
                promised: ballot(5, THIRD),
            },
        );
        assert_eq!(voter.state(), State::Connected);
        let did = voter.waits();
        assert!(
            did.contains(&OrderedEffect::Ask(
                node(OTHER),
                Step::Start {
                    ballot: ballot(6, ME),
                    slot: 1
                }
            )),
            "{did:?}"
        );
    }
}

#[test]
fn a_participant_whose_leader_is_silent_is_connected_again_and_still_bound() {
    for state in [State::InTransaction, State::UpdatedByRemote] {
        let mut voter = Voter::participating(state);
        voter.waits();
        assert_eq!(
            (voter.state(), voter.now.since(Instant(0))),
            (State::Connected, PARTICIPATION_TIMEOUT)
        );
        assert_eq!(
            voter.machine.deadline().is_some(),
            state == State::UpdatedByRemote,
            "what it has accepted it will see through"
        );
        assert_eq!(voter.machine.transaction.signals[&Signal::Timeout], 1);
        let did = voter.hears(
            THIRD,
            Step::Start {
                ballot: ballot(0, THIRD),
                slot: 1,
            },
        );
        assert_eq!(
            did,
            [OrderedEffect::Answer(
                CALL,
                Vote::Refused {
                    promised: ballot(1, OTHER)
                }
            )],
            "a promise does not time out"
        );
    }
}

#[test]
fn a_confirmed_ballot_without_anything_to_propose_waits_for_nothing() {
    let mut voter = Voter::leading(State::StartedTransaction);
    voter.with(|machine, now, _, out| machine.on_decided(now, 1, batch(ME, 1), out));
    voter.is_answered(OTHER, confirm(ballot(1, ME)));
    assert_eq!(
        (voter.state(), voter.machine.deadline()),
        (State::Connected, None)
    );
    assert!(
        voter.machine.is_leader(),
        "and is ready for the next message"
    );
}

#[test]
fn an_own_message_is_taken_however_many_of_others_wait() {
    let mut voter = Voter::new();
    for sequence in 1..=crate::log::ordered::MAX_WAITING as u64 {
        assert!(voter.machine.on_forwarded(
            node(THIRD),
            message(THIRD, Channel::Ordered, sequence, &[]),
            Instant(0)
        ));
    }
    let [others, own] = [OTHER, ME].map(|sender| message(sender, Channel::Ordered, 1, &[]));
    assert!(
        !voter.machine.on_forwarded(node(OTHER), others, Instant(0)),
        "another's is left to who hands it over"
    );
    voter.machine.on_message(own.clone(), Instant(0));
    assert!(voter.machine.waiting_message(own.id).is_some());
    voter.machine.check();
}

#[test]
fn what_stands_in_a_batch_too_early_waits_on() {
    let early = message(OTHER, Channel::Ordered, 2, &[]);
    let mut voter = Voter::new();
    assert!(
        voter
            .machine
            .on_forwarded(node(OTHER), early.clone(), Instant(0))
    );
    voter
        .machine
        .on_decided(Instant(0), 1, batch(OTHER, 2), &mut vec![]);
    assert!(
        !voter.machine.is_ordered(early.id) && voter.machine.waiting_message(early.id).is_some(),
        "its place is behind the first"
    );
    voter
        .machine
        .on_decided(Instant(0), 2, batch(OTHER, 1), &mut vec![]);
    voter
        .machine
        .on_decided(Instant(0), 3, batch(OTHER, 2), &mut vec![]);
    assert!(
        voter.machine.is_ordered(early.id) && voter.machine.waiting_message(early.id).is_none()
    );
}
