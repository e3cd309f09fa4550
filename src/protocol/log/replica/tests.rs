//! Tests which messages the replicas of the log deliver under network and disk faults.

mod keys;
mod network;

use network::{Disk, Net, founded};
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;

use super::*;

#[test]
fn all_nodes_join_a_founder_and_become_voters() {
    founded(1, 3);
    founded(2, 1);
    founded(3, 9);
}

#[test]
fn voters_that_cannot_resign_still_give_a_learner_a_vote() {
    let mut net = founded(6, 3);
    net.crash(2);
    // Whichever of the two leads, it wants to resign, and the majority needs it.
    for place in [0, 1] {
        net.with(place, |replica, world, _| {
            replica.on_fitness(false, true, world.now.instant)
        });
    }

    let learner = net.add(Disk::default());
    net.start(learner);
    net.until("the learner votes", |net| net.replica(learner).is_voter());
}

#[test]
fn both_channels_are_delivered_alike_by_voters_and_learners() {
    let mut net = founded(4, 9);
    let said: BTreeSet<MessageId> = (0..30)
        .filter_map(|n| {
            (0..200).for_each(|_| net.step());
            net.say(
                n % 9,
                if n % 3 == 0 {
                    Channel::Ordered
                } else {
                    Channel::Causal
                },
            )
        })
        .collect();
    assert_eq!(said.len(), 30);
    net.until("all is delivered", |net| {
        net.histories().iter().all(|history| *history == said)
    });
    net.until("all are synchronised", |net| {
        net.hosts
            .iter()
            .all(|host| host.replica.as_ref().is_some_and(Replica::is_synchronised))
    });
}

#[test]
fn what_was_said_before_there_was_a_log_is_delivered_in_it() {
    let mut net = Net::new(5, 3);
    let said: BTreeSet<MessageId> = [
        net.say(1, Channel::Causal),
        net.say(1, Channel::Ordered),
        net.say(2, Channel::Causal),
    ]
    .into_iter()
    .flatten()
    .collect();
    (0..2000).for_each(|_| net.step());
    assert!(net.histories().iter().all(BTreeSet::is_empty));
    net.with(0, |replica, world, out| {
        replica.found(world, Instant(0), true, out)
    });
    net.until("all is delivered", |net| {
        net.histories().iter().all(|history| *history == said)
    });
}

#[test]
fn a_founder_waits_for_two_that_vote_with_it_but_not_for_ever() {
    let mut net = Net::new(5, 3);
    let found = |net: &mut Net, until| {
        net.with(0, |replica, world, out| {
            replica.found(world, until, true, out)
        })
    };
    net.crash(1);
    assert_eq!(found(&mut net, Instant(1)), Some(false));
    net.start(1);
    assert_eq!(found(&mut net, Instant(1)), Some(true));
    net.sync(0, true);
    assert_eq!(net.voters(0), 3);
    let mut alone = Net::new(5, 1);
    assert_eq!(found(&mut alone, Instant(0)), Some(true));
}

#[test]
fn of_two_young_logs_the_smaller_stays_and_nothing_said_is_lost() {
    let mut net = Net::new(6, 4);
    for founder in [0, 2] {
        net.with(founder, |replica, world, out| {
            replica.found(world, Instant(0), true, out)
        });
        net.sync(founder, true);
    }
    let ids: Vec<_> = [0, 2]
        .iter()
        .filter_map(|place| net.hosts[*place].replica.as_ref()?.founding())
        .collect();
    let said = BTreeSet::from([net.say(1, Channel::Causal).expect("taken")]);
    net.until("delivered everywhere", |net| {
        net.histories().iter().all(|history| *history == said)
    });
    let smaller = ids.iter().min_by_key(|founding| founding.id).copied();
    assert!(
        net.hosts
            .iter()
            .all(|host| host.disk.0.founding() == smaller)
    );
}

#[test]
fn two_logs_with_messages_stay_apart_until_an_operator_joins_them() {
    let mut net = Net::new(7, 2);
    net.sides = vec![0, 1];
    for founder in [0, 1] {
        // It has not met the other one.
        net.crash(1 - founder);
        net.with(founder, |replica, world, out| {
            replica.found(world, Instant(0), true, out)
        });
        net.sync(founder, true);
        net.start(1 - founder);
        net.say(founder, Channel::Causal).expect("taken");
    }
    net.until("each has its own", |net| {
        net.histories().iter().all(|history| history.len() == 1)
    });
    net.sides = vec![0, 0];
    (0..5000).for_each(|_| net.step());
    let foundings: BTreeSet<_> = net
        .hosts
        .iter()
        .filter_map(|host| host.disk.0.founding())
        .collect();
    assert_eq!(foundings.len(), 2, "never merged");
    let stays = net.hosts[0].disk.0.founding().expect("founded");
    net.with(1, |replica, _, out| replica.adopt(stays, out));
    net.until("one history", |net| {
        net.histories()[1] == net.histories()[0] && net.histories()[1].len() == 1
    });
}

#[test]
fn a_newcomer_fetches_the_log_and_the_next_source_when_one_dies() {
    let mut net = founded(8, 3);
    for n in 0..1200 {
        net.say(
            n % 3,
            if n % 2 == 0 {
                Channel::Causal
            } else {
                Channel::Ordered
            },
        );
        (0..20).for_each(|_| net.step());
    }
    net.until("three have it", |net| {
        net.histories()[..3]
            .iter()
            .all(|history| history.len() == 1200)
    });
    let newcomer = net.hosts.len();
    net.add(Disk::default());
    net.start(newcomer);
    net.until("it has begun", |net| net.histories()[newcomer].len() > 100);
    net.crash(0);
    net.until("it has all", |net| net.histories()[newcomer].len() == 1200);
    net.until("it knows so", |net| {
        net.hosts[newcomer]
            .replica
            .as_ref()
            .is_some_and(Replica::is_synchronised)
    });
}

#[test]
fn a_slot_is_delivered_with_its_decision_in_one_persist() {
    let mut net = founded(5, 1);
    net.say(0, Channel::Ordered);
    let decides = |changes: &Vec<LogChange>| {
        changes
            .iter()
            .any(|change| matches!(change, LogChange::Decide(..)))
    };
    while !net.hosts[0].unsynced.iter().any(decides) {
        net.step();
    }
    // Both come from the same input, so the node writes them in one persist.
    let behind: Vec<&Vec<LogChange>> = net.hosts[0]
        .unsynced
        .iter()
        .skip_while(|changes| !decides(changes))
        .collect();
    assert!(
        matches!(behind[1][..], [LogChange::Deliver(..), LogChange::Reach(_)]),
        "{behind:?}"
    );
}

#[test]
fn what_is_known_and_not_delivered_is_listed_in_the_order_of_its_names() {
    let mut net = founded(6, 3);
    net.crash(1);
    net.crash(2);
    let mut said: Vec<MessageId> = (0..6)
        .filter_map(|n| {
            net.say(
                0,
                if n % 2 == 0 {
                    Channel::Ordered
                } else {
                    Channel::Causal
                },
            )
        })
        .collect();
    said.sort_unstable();
    let listed = |net: &Net, after, limit| -> Vec<MessageId> {
        let replica = net.hosts[0].replica.as_ref().expect("up");
        replica
            .undelivered(after, limit)
            .into_iter()
            .map(|message| message.id)
            .collect()
    };
    assert_eq!(listed(&net, None, 99), said, "on their way to the disk");
    (0..2000).for_each(|_| net.step());
    assert_eq!(listed(&net, None, 99), said);
    assert_eq!(
        (
            listed(&net, Some(said[1]), 2),
            listed(&net, Some(said[5]), 2)
        ),
        (said[2..4].to_vec(), vec![])
    );
}

#[test]
fn no_minority_delivers_and_a_majority_that_is_back_does() {
    let mut net = founded(9, 3);
    net.crash(1);
    net.crash(2);
    let said: BTreeSet<MessageId> = [net.say(0, Channel::Causal), net.say(0, Channel::Ordered)]
        .into_iter()
        .flatten()
        .collect();
    (0..30_000).for_each(|_| net.step());
    assert!(net.histories()[0].is_empty());
    assert_eq!(
        net.hosts[0]
            .replica
            .as_ref()
            .map(|replica| replica.pending().count()),
        Some(2)
    );
    net.start(2);
    net.until("two deliver", |net| {
        [0, 2].iter().all(|place| net.histories()[*place] == said)
    });
}

/// Runs any number of nodes with random faults. Then all faults end, and all nodes must have
/// everything.
fn run(seed: u64, count: usize) {
    let mut net = founded(seed, count);
    let mut said = BTreeSet::new();
    net.loses = 15;
    for round in 0..12_000 {
        if round % 120 == 0 {
            let place = net.rng.random_range(0..count);
            let channel = if net.rng.random() {
                Channel::Causal
            } else {
                Channel::Ordered
            };
            net.say(place, channel);
        }
        if round % 400 == 0 {
            let place = net.rng.random_range(0..count);
            if net.hosts[place].replica.is_some() {
                net.crash(place)
            } else {
                net.start(place)
            }
        }
        if round % 1500 == 0 {
            for place in 0..count {
                net.sides[place] = u8::from(net.rng.random_ratio(1, 4));
            }
        }
        net.step();
        if round % 1000 == 0 {
            net.check();
        }
    }
    (net.loses, net.sides) = (0, vec![0; count]);
    let down: Vec<usize> = (0..count)
        .filter(|place| net.hosts[*place].replica.is_none())
        .collect();
    down.into_iter().for_each(|place| net.start(place));
    for host in &net.hosts {
        said.extend(&host.accepted);
    }
    net.until(
        "all that was accepted is delivered everywhere, and the same",
        |net| {
            let histories = net.histories();
            histories
                .iter()
                .all(|history| said.is_subset(history) && *history == histories[0])
        },
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("proptest-regressions"))),
        ..ProptestConfig::default()
    })]

    #[test]
    fn all_deliver_alike_whatever_is_lost_and_whoever_crashes(seed in any::<u64>(), count in 1..=9_usize) {
        run(seed, count);
    }
}

#[test]
fn a_source_that_has_given_all_it_named_is_not_asked_for_ever() {
    // With this seed, a page brings a message that waits for another one, which the source had not
    // named.
    run(11_924_441_295_458_376_618, 5);
}
