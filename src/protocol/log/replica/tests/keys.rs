//! Tests which messages and votes a node may send after a restart, and after it has replaced its
//! key.

use super::super::*;
use super::network::{Net, Parcel, founded, id, place_of};
use crate::log::conflict::Conflict;
use crate::log::epoch::MAX_VOTERS;
use crate::log::memory::MemoryLog;
use crate::log::ordered::{Ballot, Batch, Step, Vote};
use crate::log::rpc::{Field, Known};

#[test]
fn what_was_told_and_is_forgotten_by_a_crash_is_delivered_under_its_name_and_no_other_message_is() {
    let mut net = founded(12, 3);
    net.until("all may vote", |net| {
        (0..3).all(|place| !net.replica(place).is_silent())
    });
    let first = net.say(2, Channel::Ordered).expect("taken");
    net.until("it is durable", |net| net.histories()[2].contains(&first));
    let published = net.say(2, Channel::Ordered).expect("taken");
    net.with(2, |replica, world, out| replica.on_deadline(world, out));
    let is_handed_over = |parcel: &Parcel| {
        matches!(
            parcel,
            Parcel::Call {
                from: 2,
                purpose: LogPurpose::HandOver,
                ..
            }
        )
    };
    while let Some(place) = net.parcels.iter().position(is_handed_over) {
        let parcel = net.parcels.swap_remove(place);
        net.deliver(parcel);
    }
    net.hosts[2].unsynced.clear();
    net.crash(2);
    assert!(
        LogStore::message(&net.hosts[2].disk.0, published)
            .expect("reads")
            .is_none(),
        "its disk never had it"
    );
    net.start(2);
    let next = net.say(2, Channel::Ordered).expect("taken");
    assert!(next.sequence > published.sequence);
    let all = BTreeSet::from([first, published, next]);
    net.until("all have all three", |net| {
        net.histories().iter().all(|history| *history == all)
    });
}

/// Three voters, the last of which is cut off.
fn cut_off(seed: u64) -> Net {
    let mut net = founded(seed, 3);
    net.until("all may vote", |net| {
        (0..3).all(|place| !net.replica(place).is_silent())
    });
    net.sides[2] = 1;
    net
}

fn say_both(net: &mut Net, place: usize) -> BTreeSet<MessageId> {
    let said = [
        net.say(place, Channel::Causal),
        net.say(place, Channel::Ordered),
    ];
    (0..2000).for_each(|_| net.step());
    said.into_iter().flatten().collect()
}

#[test]
fn what_was_accepted_under_a_key_that_is_given_up_is_delivered_once_under_the_name_it_has() {
    let mut net = cut_off(10);
    let said = say_both(&mut net, 2);
    let is = net.take_key(2);
    net.until("all that live have it", |net| {
        [0, 1, is]
            .iter()
            .all(|place| net.histories()[*place] == said)
    });
    net.until("who has the new key votes", |net| {
        net.replica(0).epoch().voters.contains(&id(is))
    });
    let later = say_both(&mut net, is);
    net.until("and says more", |net| {
        [0, 1, is]
            .iter()
            .all(|place| later.is_subset(&net.histories()[*place]))
    });
    assert_eq!(net.histories()[0].len(), 4);
}

#[test]
fn what_was_withheld_under_a_key_that_is_given_up_is_said_under_the_next_and_never_under_the_first()
{
    let mut net = cut_off(11);
    net.crash(2);
    net.start(2);
    let withheld = say_both(&mut net, 2);
    assert!(net.replica(2).is_silent() && withheld.len() == 2);
    for _ in 0..2 {
        assert!(
            net.hosts[2].accepted.is_superset(&withheld),
            "a client is answered all the same"
        );
        net.crash(2);
        net.start(2);
    }
    let is = net.take_key(2);
    let names = [Channel::Causal, Channel::Ordered].map(|channel| MessageId {
        sender: id(is),
        channel,
        sequence: 1,
    });
    let said = BTreeSet::from(names);
    net.until("all that live have it", |net| {
        [0, 1, is]
            .iter()
            .all(|place| net.histories()[*place] == said)
    });
    assert_eq!(net.hosts[is].disk.0.kept().count(), 0);
    (0..20_000).for_each(|_| net.step());
    assert_eq!(net.histories()[0], said, "once");
}

#[test]
fn what_was_withheld_under_an_earlier_key_keeps_to_its_node_whenever_that_is_killed() {
    for seed in 0..40 {
        let mut net = cut_off(seed);
        net.crash(2);
        net.start(2);
        let withheld: BTreeSet<MessageId> = (0..4).flat_map(|_| say_both(&mut net, 2)).collect();
        let mut others = say_both(&mut net, 0);
        let is = net.take_key(2);
        others.extend(net.say(is, Channel::Causal));
        for n in 0..3000 {
            net.step();
            if n % 250 == 249 {
                net.crash(is);
                net.start(is);
            }
            let disk = &net.hosts[is].disk.0;
            let kept: BTreeSet<MessageId> = disk.kept().map(|message| message.id).collect();
            let silent: BTreeSet<MessageId> = disk.withheld().map(|message| message.id).collect();
            assert!(
                withheld.intersection(&kept).all(|id| silent.contains(id)),
                "a name that nobody may hear"
            );
        }
        let all = withheld.len() + others.len();
        net.until("all that live have it", |net| {
            [0, 1, is]
                .iter()
                .all(|place| net.histories()[*place].len() == all)
        });
        (0..20_000).for_each(|_| net.step());
        assert_eq!(net.histories()[0].len(), all, "once");
        assert!(
            net.histories()[0].is_disjoint(&withheld),
            "under its first name"
        );
    }
}

/// Whether the parcel is a call of host 0 that contains a leader's step or one of its own
/// messages.
fn mentions_first(parcel: &Parcel) -> bool {
    let Parcel::Call { from: 0, call, .. } = parcel else {
        return false;
    };
    let seen = call.ask.visit_fields(&mut |field| {
        if matches!(field, Field::Message(_, message) if message.id.sender == id(0)) {
            Err(())
        } else {
            Ok(())
        }
    });
    seen.is_err() || matches!(call.ask, Ask::Step(_))
}

#[test]
fn a_node_that_begins_votes_on_nothing_and_says_nothing_before_a_majority_told_it_what_it_knows() {
    let mut net = cut_off(12);
    net.crash(0);
    net.start(0);
    net.sides = vec![0, 1, 2];
    let said = say_both(&mut net, 0);
    for _ in 0..20_000 {
        net.step();
        assert!(!net.parcels.iter().any(mentions_first), "{:?}", net.parcels);
    }
    let replica = net.replica(0);
    assert!(replica.is_silent());
    let log = replica.founding().expect("founded").id;
    let ballot = Ballot {
        round: 1000,
        node: id(1),
    };
    let update = Step::Update {
        ballot,
        slot: 1000,
        batch: Batch::default(),
        commit: false,
    };
    for (ask, answer) in [
        (
            Ask::Step(Step::Start { ballot, slot: 1000 }),
            LogAnswer::Vote(Vote::Behind),
        ),
        (Ask::Step(update), LogAnswer::Vote(Vote::Behind)),
        (Ask::Seal(1), LogAnswer::Busy),
    ] {
        let unsynced = net.hosts[0].unsynced.len();
        let given = net.with(0, |replica, world, out| {
            replica.on_call(world, id(1), PeerCall(u64::MAX), LogCall { log, ask }, out).expect("reads");
            out.iter().any(|effect| matches!(effect, Effect::Answer(PeerCall(u64::MAX), given) if *given == answer))
        });
        assert_eq!(
            (given, net.hosts[0].unsynced.len()),
            (Some(true), unsynced),
            "{answer:?}"
        );
    }
    net.crash(0);
    net.start(0);
    net.sides = vec![0, 0, 2];
    net.until("then it speaks", |net| {
        [0, 1].iter().all(|place| net.histories()[*place] == said)
    });
    assert!(!net.replica(0).is_silent());
}

#[test]
fn what_a_disk_that_was_put_back_forgot_is_shown_by_the_answers_of_others() {
    let mut net = cut_off(13);
    net.sides[2] = 0;
    let backup = net.hosts[2].disk.0.clone();
    let voters = net.replica(2).epoch().voters.len();
    assert_eq!(voters, 3);
    let said = say_both(&mut net, 2);
    net.until("all have it", |net| {
        net.histories().iter().all(|history| *history == said)
    });
    let shown = |net: &mut Net, disk: &MemoryLog, asked: &[usize]| -> Vec<bool> {
        let now = net.now;
        let begun = Replica::new(id(2), MAX_VOTERS, disk, now).expect("opens");
        let answer = |net: &mut Net, place: usize| {
            let known = net
                .with(place, |replica, world, _| {
                    replica.answer_versions(world, id(2), &Default::default())
                })
                .expect("it runs");
            begun
                .contradicted_by_answer(&LogAnswer::Versions(known))
                .is_some()
        };
        asked.iter().map(|place| answer(net, *place)).collect()
    };
    let whole = net.hosts[2].disk.0.clone();
    assert_eq!(
        shown(&mut net, &whole, &[0, 1]),
        [false, false],
        "it remembers all"
    );
    assert_eq!(shown(&mut net, &backup, &[0, 1]), [true, true]);
}

#[test]
fn a_vote_that_was_forgotten_is_shown_by_its_leader() {
    let mut net = cut_off(14);
    net.sides[2] = 0;
    let backup = net.hosts[2].disk.0.clone();
    let said = BTreeSet::from([net.say(0, Channel::Ordered).expect("taken")]);
    net.until("all have it", |net| {
        net.histories().iter().all(|history| *history == said)
    });
    let leader = net
        .replica(0)
        .leader()
        .map(place_of)
        .expect("somebody leads");
    assert_ne!(leader, 2, "or this seed shows nothing");
    let traces = net.replica(leader).traces(id(2));
    let denied = |disk: &MemoryLog| {
        let known = Known {
            traces: Some(traces),
            ..Known::default()
        };
        Replica::new(id(2), MAX_VOTERS, disk, net.now)
            .expect("opens")
            .contradicted_by_answer(&LogAnswer::Versions(known))
    };
    assert_eq!(denied(&net.hosts[2].disk.0), None);
    assert!(
        matches!(denied(&backup), Some(Conflict::UnknownVote(_))),
        "{traces:?}"
    );
}
