//! Tests the message history in a small network, while the log is being created and after disks are
//! copied or restored.

mod leaving;
mod networks;

use std::assert_matches;
use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{Command, Reply, Said, SayError, Standing};
use gossip_cdn_protocol::log::disk::Place;
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_sim::world::{Again, Unsynced};
use gossip_cdn_sim::{Latency, Model, World};

const CHANNELS: [Channel; 2] = [Channel::Causal, Channel::Ordered];

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Starts `count` hosts and waits until all of them vote.
fn voters(count: usize) -> World {
    let mut world = World::calm(1, false);
    (0..count).for_each(|_| _ = world.add());
    world.founds(0);
    (0..count).for_each(|host| world.start(host));
    world.run_for(seconds(20));
    assert!(
        (0..count).all(|host| world.voters(host) == count),
        "{:?}",
        world.failure()
    );
    world
}

fn say_all(world: &mut World, host: usize) -> Vec<ClientCall> {
    CHANNELS
        .iter()
        .map(|channel| world.say(host, *channel, None).expect("it runs"))
        .collect()
}

/// Whether the client learned its message's place in the common order, before or after the delivery
/// was on disk.
fn has_number(reply: Option<&Reply>) -> bool {
    let Some(Reply::Say(Ok(said))) = reply else {
        return false;
    };
    matches!(
        said.standing,
        Standing::Ordered(_) | Standing::Delivered(Place { order: Some(_), .. })
    )
}

#[track_caller]
fn assert_all_alike(world: &World) {
    assert_eq!(
        (world.failure(), world.gap(), world.history_gap()),
        (None, None, None)
    );
}

#[test]
fn what_is_said_while_a_node_founds_its_log_is_taken() {
    let mut world = World::calm(1, false);
    let host = world.add();
    world.founds(host);
    world.start(host);
    let mut calls = Vec::new();
    for _ in 0..200 {
        calls.extend(say_all(&mut world, host));
        world.run_for(Duration::from_millis(1));
    }
    world.run_for(seconds(5));
    for call in calls {
        let reply = world.reply(call);
        assert!(matches!(reply, Some(Reply::Say(Ok(_)))), "{reply:?}");
    }
    assert_eq!(world.messages(), (400, 400));
    assert_all_alike(&world);
}

#[cfg_attr(feature = "long", test)]
fn an_ordered_message_follows_the_causal_ones_before_it_though_there_was_no_log_yet() {
    for seed in 0..50 {
        let mut world = World::calm(seed, false);
        (0..3).for_each(|_| _ = world.add());
        world.founds(0);
        (0..3).for_each(|host| world.start(host));
        for round in 0..10 {
            for (host, channels) in [(1, [1, 0, 1]), (2, [0, 1, 0])] {
                channels
                    .iter()
                    .for_each(|channel| _ = world.say(host, CHANNELS[*channel], None));
            }
            world.run_for(Duration::from_millis(10 << round));
        }
        world.run_for(seconds(20));
        assert_eq!(world.messages(), (60, 60));
        assert_all_alike(&world);
    }
}

#[test]
fn a_leader_without_room_on_its_disk_is_replaced_and_has_everything_when_there_is_room() {
    let mut world = voters(3);
    (0..3).for_each(|host| _ = say_all(&mut world, host));
    world.run_for(seconds(2));
    let leader = world.leader().expect("somebody leads");
    world.fill(leader, true);
    let others = (0..3).filter(|host| *host != leader);
    let calls: Vec<ClientCall> = others
        .flat_map(|host| {
            CHANNELS.map(|channel| {
                world
                    .say(host, channel, Some(seconds(30)))
                    .expect("it runs")
            })
        })
        .collect();
    world.run_for(seconds(20));
    for call in calls {
        let reply = world.reply(call);
        assert!(
            matches!(
                reply,
                Some(Reply::Say(Ok(Said {
                    standing: Standing::Delivered(_) | Standing::Ordered(_),
                    ..
                })))
            ),
            "{reply:?}"
        );
    }
    assert!(world.history_gap().is_some(), "it lacks them");
    world.fill(leader, false);
    world.run_for(seconds(20));
    assert_all_alike(&world);
}

#[test]
fn a_voter_that_is_put_back_takes_another_key_and_what_it_says_then_is_delivered_once() {
    for again in [Again::Unawares, Again::Restored] {
        let mut world = voters(3);
        let was = world.id(1);
        say_all(&mut world, 1);
        world.run_for(seconds(2));
        world.back_up(1);
        // The disk forgets these messages, and the ballots and votes for them.
        (0..3).for_each(|host| _ = say_all(&mut world, host));
        world.run_for(seconds(2));
        world.put_back(1, again);
        world.run_for(seconds(6));
        let calls = say_all(&mut world, 1);
        world.run_for(seconds(60));
        assert_ne!(
            world.id(1),
            was,
            "it finds out where it was not told, {again:?}"
        );
        for call in calls {
            let reply = world.reply(call);
            assert!(
                matches!(reply, Some(Reply::Say(Ok(_) | Err(SayError::KeyTaken)))),
                "{reply:?}"
            );
        }
        let (said, delivered) = world.messages();
        assert!(delivered >= said - 2, "{delivered} of {said}");
        assert_all_alike(&world);
    }
}

#[test]
fn a_copy_of_a_voters_disk_becomes_a_node_of_its_own_and_nothing_accepted_is_lost() {
    for again in [Again::Unawares, Again::Restored] {
        let mut world = voters(3);
        say_all(&mut world, 2);
        world.run_for(seconds(2));
        let copy = world.copy_disk(2, again);
        (0..3).for_each(|host| _ = say_all(&mut world, host));
        world.run_for(seconds(2));
        world.start(copy);
        world.run_for(seconds(2));
        (0..4).for_each(|host| _ = world.say(host, Channel::Causal, None));
        world.run_for(seconds(100));
        assert_eq!(world.failure(), None, "{again:?}");
        let ids: std::collections::BTreeSet<_> = (0..4).map(|host| world.id(host)).collect();
        assert_eq!(ids.len(), 4);
        assert_all_alike(&world);
    }
}

/// There are too many nodes for a voter to tell them all. The others get a message as a rumor, or
/// find it when they compare logs.
#[cfg_attr(feature = "long", test)]
fn among_forty_nodes_rumors_and_comparisons_bring_everything_everywhere() {
    const NODES: usize = 40;
    let mut world = World::calm(1, false);
    (0..NODES).for_each(|_| _ = world.add());
    world.founds(0);
    (0..NODES).for_each(|host| world.start(host));
    world.run_for(seconds(60));
    assert!(
        (0..NODES).all(|host| world.voters(host) == 7),
        "{:?}",
        world.failure()
    );
    let said_by_some = |world: &mut World| {
        (0..NODES)
            .step_by(5)
            .for_each(|host| _ = say_all(world, host))
    };
    (0..NODES)
        .step_by(5)
        .for_each(|host| _ = world.say(host, Channel::Causal, None));
    world.run_for(seconds(2));
    assert_eq!(
        (world.messages(), world.history_gap()),
        ((8, 8), None),
        "everywhere, in hops of milliseconds or when it is told again"
    );
    // Some nodes get no rumor, and a leader dies while others send messages.
    let cut = world.split(NODES - 5..NODES);
    let leader = world.leader().expect("somebody leads");
    said_by_some(&mut world);
    world.crash(leader, Unsynced::Keep(0));
    world.run_for(seconds(5));
    world.start(leader);
    world.mend(cut);
    world.run_for(seconds(120));
    assert_all_alike(&world);
    let (said, delivered) = world.messages();
    // No client was told about the messages that the leader had just taken and did not have on
    // disk.
    assert!(said > 16 && delivered + 2 >= said, "{delivered} of {said}");
}

#[cfg_attr(feature = "long", test)]
fn messages_are_ordered_where_round_trips_or_disks_take_seconds() {
    let far = Model {
        latency: Latency::Constant(1_000_000),
        ..Model::default()
    };
    let slow = Model {
        fsync: 1_100_000,
        ..Model::default()
    };
    for (seed, model) in (0..10).flat_map(|seed| [(seed, far), (seed, slow)]) {
        let mut world = World::modelled(seed, model);
        (0..5).for_each(|_| _ = world.add());
        world.founds(0);
        (0..5).for_each(|host| world.start(host));
        world.run_for(seconds(120));
        let calls: Vec<ClientCall> = (0..5)
            .map(|host| {
                world
                    .say(host, Channel::Ordered, Some(seconds(60)))
                    .expect("it runs")
            })
            .collect();
        world.run_for(seconds(60));
        for call in calls {
            let reply = world.reply(call);
            assert!(has_number(reply.as_ref()), "{seed} {model:?}: {reply:?}");
        }
    }
}

/// What the founder answered as delivered is delivered everywhere, and the others go on without it.
#[cfg_attr(feature = "long", test)]
fn a_young_network_outlives_its_founder() {
    for (seed, age) in (0..200)
        .flat_map(|seed| (1..=12).map(move |halves| (seed, Duration::from_millis(500 * halves))))
    {
        let mut world = World::calm(seed, false);
        (0..5).for_each(|_| _ = world.add());
        world.founds(0);
        (0..5).for_each(|host| world.start(host));
        let early = world.say(0, Channel::Ordered, Some(seconds(60)));
        world.run_for(age);
        let was_delivered = early.and_then(|call| world.reply(call)).is_some();
        world.crash(0, Unsynced::Keep(0));
        let call = world
            .say(2, Channel::Ordered, Some(seconds(60)))
            .expect("it runs");
        world.run_for(seconds(60));
        let is_ordered = has_number(world.reply(call).as_ref());
        assert!(
            is_ordered && world.messages().1 > u64::from(was_delivered),
            "seed {seed}, after {age:?}: {:?}",
            world.messages()
        );
        assert_eq!(world.history_gap(), None, "seed {seed}, after {age:?}");
    }
}

#[test]
fn messages_that_wait_for_a_majority_are_delivered_soon_after_it_is_back() {
    for away in [3, 10, 25, 45, 90] {
        let mut world = voters(3);
        (1..3).for_each(|host| world.crash(host, Unsynced::KeepAll));
        let call = world
            .say(0, Channel::Ordered, Some(seconds(120)))
            .expect("it runs");
        world.run_for(seconds(away));
        assert!(world.reply(call).is_none(), "one of three is no majority");
        world.start(1);
        world.run_for(seconds(7));
        let reply = world.reply(call);
        assert!(has_number(reply.as_ref()), "after {away} s: {reply:?}");
    }
}

#[test]
fn who_starts_while_the_others_are_down_meets_them_soon_after_they_return() {
    for away in [2, 10, 40, 100] {
        let mut world = World::calm(1, false);
        (0..2).for_each(|_| _ = world.add());
        world.founds(0);
        world.start(0);
        world.run_for(seconds(3));
        world.crash(0, Unsynced::KeepAll);
        world.start(1);
        world.run_for(seconds(away));
        assert_eq!(world.voters(1), 0, "it has no history");
        world.start(0);
        world.run_for(seconds(7));
        assert_ne!(world.voters(1), 0, "after {away} s");
    }
}

#[cfg_attr(feature = "long", test)]
fn in_an_idle_network_the_voters_are_not_asked_much_more_than_others() {
    let mut world = World::calm(1, false);
    (0..100).for_each(|_| _ = world.add());
    world.founds(0);
    (0..100).for_each(|host| world.start(host));
    world.run_for(seconds(120));
    let before: Vec<u64> = (0..100).map(|host| world.handled(host)).collect();
    world.run_for(seconds(120));
    let handled: Vec<u64> = (0..100)
        .map(|host| world.handled(host) - before[host])
        .collect();
    let least = handled.iter().min().unwrap();
    let most = handled.iter().max().unwrap();
    assert!(
        *least > 60 && *most <= 5 * least,
        "{least} to {most} calls in two minutes"
    );
}

/// Whatever the sender had told when it died, the two others soon have the same.
#[cfg_attr(feature = "long", test)]
fn of_three_nodes_the_last_gets_a_message_soon_though_its_sender_died() {
    for (after, channel) in (0..60).flat_map(|after| CHANNELS.map(|channel| (after, channel))) {
        let mut world = voters(3);
        _ = world.say(0, channel, None);
        (0..after).for_each(|_| _ = world.step());
        world.crash(0, Unsynced::KeepAll);
        // A voter waits some seconds before it decides what a dead leader proposed.
        world.run_for(seconds(if channel == Channel::Causal { 3 } else { 7 }));
        // Perhaps only the sender had it.
        let gap = world
            .history_gap()
            .filter(|gap| !gap.starts_with("nobody delivered"));
        assert_eq!(gap, None, "{channel:?}, event {after}");
    }
}

/// Two voters die one after the other. The first loses its vote if three others remain, or if an
/// operator forgets it.
#[test]
fn who_is_gone_or_forgotten_leaves_a_majority_to_the_others_and_votes_again_when_it_comes_back() {
    for (count, is_forgotten, left) in [(4, false, 3), (4, true, 3), (3, false, 3), (3, true, 2)] {
        let mut world = voters(count);
        world.crash(count - 1, Unsynced::KeepAll);
        world.run_for(seconds(60));
        if is_forgotten {
            let call = world.ask(0, Command::Forget(world.id(count - 1)));
            world.run_for(seconds(30));
            assert_matches!(
                call.and_then(|call| world.reply(call)),
                Some(Reply::Forget(Ok(_)))
            );
        }
        world.run_for(seconds(60));
        assert!(
            (0..count - 1).all(|host| world.voters(host) == left),
            "{:?}",
            world.failure()
        );
        world.crash(count - 2, Unsynced::KeepAll);
        let call = world
            .say(0, Channel::Ordered, Some(seconds(60)))
            .expect("it runs");
        world.run_for(seconds(60));
        assert_eq!(has_number(world.reply(call).as_ref()), count == 4);
        (count - 2..count).for_each(|host| world.start(host));
        world.run_for(seconds(60));
        assert!(
            (0..count).all(|host| world.voters(host) == count),
            "{:?}",
            world.failure()
        );
        assert_all_alike(&world);
    }
}

#[cfg_attr(feature = "long", test)]
fn who_is_only_said_to_be_forgotten_goes_on_voting() {
    let mut world = voters(4);
    world.let_lie(3, true);
    for second in 0..300 {
        world.run_for(seconds(1));
        assert!(
            (0..3).all(|host| world.voters(host) == 4),
            "after {second} s"
        );
    }
    world.let_lie(3, false);
    world.run_for(seconds(60));
    assert_all_alike(&world);
}

/// One of two voters stops, and two new nodes come.
#[cfg_attr(feature = "long", test)]
fn of_two_voters_one_may_stop_and_messages_go_on() {
    for seed in 0..50 {
        let mut world = World::calm(seed, false);
        (0..4).for_each(|_| _ = world.add());
        world.founds(0);
        (0..2).for_each(|host| world.start(host));
        world.run_for(seconds(20));
        let stopping = usize::from(seed % 2 == 0);
        let staying = 1 - stopping;
        assert_eq!(world.voters(staying), 2);
        (0..2).for_each(|host| _ = say_all(&mut world, host));
        let concluded = world.ask(stopping, Command::Conclude).expect("it runs");
        world.run_for(seconds(3));
        assert_matches!(world.reply(concluded), Some(Reply::Concluded));
        _ = world.ask(stopping, Command::Leave);
        world.run_for(Duration::from_millis(10));
        world.crash(stopping, Unsynced::KeepAll);
        assert_eq!(world.voters(staying), 1, "{seed}");
        (2..4).for_each(|host| world.start(host));
        say_all(&mut world, staying);
        world.run_for(seconds(20));
        assert!(
            (2..4).all(|host| world.voters(host) == 3),
            "{:?}",
            world.failure()
        );
        world.start(stopping);
        world.run_for(seconds(20));
        assert_eq!(world.messages(), (6, 6));
        assert_all_alike(&world);
    }
}

/// Of eight hosts one leads, six others vote, and one learns.
#[cfg_attr(feature = "long", test)]
fn a_causal_message_follows_an_ordered_one_that_was_answered_just_before_a_crash() {
    let mut early = 0;
    for host in 0..8 {
        let mut world = voters(7);
        let learner = world.add();
        world.start(learner);
        world.run_for(seconds(10));
        let call = world
            .say(host, Channel::Ordered, Some(seconds(30)))
            .expect("it runs");
        let reply = loop {
            assert!(world.step());
            if let Some(reply) = world.reply(call) {
                break reply;
            }
        };
        let Reply::Say(Ok(Said { standing, .. })) = reply else {
            panic!("{reply:?}")
        };
        assert_ne!(standing, Standing::Pending);
        assert!(
            host != learner || matches!(standing, Standing::Delivered(_)),
            "a learner's disk has no batch"
        );
        early += usize::from(matches!(standing, Standing::Ordered(_)));
        world.crash(host, Unsynced::Keep(0));
        world.start(host);
        while world.say(host, Channel::Causal, None).is_none() {
            assert!(world.step());
        }
        world.run_for(seconds(20));
        assert_all_alike(&world);
        assert_eq!(world.messages(), (2, 2));
    }
    assert!(
        early > 0,
        "no client was answered before the delivery was on disk"
    );
}

#[test]
fn a_voter_that_tells_two_others_different_batches_is_noticed_also_after_a_restart() {
    let order = |world: &mut World, count: usize| {
        for _ in 0..count {
            world.say(0, Channel::Ordered, None);
            world.run_for(Duration::from_millis(200));
        }
    };
    for (before, after) in [(0, 0), (5, 0), (6, 17)] {
        let mut world = voters(3);
        order(&mut world, before);
        let slot = world.decided(0) + 1;
        world.let_deceive(0, Some(2));
        order(&mut world, 1);
        world.let_deceive(0, None);
        order(&mut world, after);
        for _ in 0..2 {
            world.run_for(seconds(5));
            for (host, other, count) in [(1, 2, 1), (2, 1, 2)] {
                let forks = world.forks(host);
                let fork = forks
                    .iter()
                    .find(|fork| fork.node == world.id(other))
                    .expect("the other one is named");
                assert_eq!(
                    (
                        fork.slot,
                        fork.ballot.map(|ballot| ballot.node),
                        forks.len()
                    ),
                    (Some(slot), Some(world.id(0)), count)
                );
            }
            for host in [1, 2] {
                world.crash(host, Unsynced::Keep(0));
                world.start(host);
            }
        }
        world.crash(2, Unsynced::KeepAll);
        world.run_for(seconds(30));
        assert_eq!(
            (world.forks(1), world.failure()),
            (vec![], None),
            "the nodes that are left agree"
        );
    }
}

#[test]
fn a_newcomer_at_an_emptied_bootstrap_node_joins_the_old_history_however_long_that_node_was_down() {
    for down in [0, 7, 20, 45, 70, 100] {
        let mut world = voters(3);
        say_all(&mut world, 0);
        world.stop_bootstrap();
        world.run_for(seconds(down));
        let newcomer = world.add();
        world.start(newcomer);
        say_all(&mut world, newcomer);
        world.start_empty_bootstrap();
        world.run_for(seconds(20));
        assert_eq!(
            world.founding(newcomer),
            world.founding(0),
            "after {down} s"
        );
        assert_eq!(world.messages(), (4, 4), "after {down} s");
        assert_all_alike(&world);
    }
}

#[test]
fn a_new_network_has_its_history_twelve_seconds_after_its_first_node_has_registered() {
    let mut world = World::calm(1, false);
    world.start_empty_bootstrap();
    for _ in 0..3 {
        let host = world.add();
        world.start(host);
        say_all(&mut world, host);
    }
    world.run_for(seconds(12));
    assert!((0..3).all(|host| world.voters(host) == 3));
    world.run_for(seconds(5));
    assert_eq!(world.messages(), (6, 6));
    assert_all_alike(&world);
}
