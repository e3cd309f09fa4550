//! Tests discovery and failure detection through heartbeats on the local network.

use crate::calls::{ClientCall, OwnCall};
use crate::io::{CallError, Command, Input, Output};
use crate::model::ids::{NodeId, PublicKey};
use crate::model::member::MemberState;
use crate::model::time::{Instant, Now, WallTime};
use crate::node::{Config, Identity, Node};
use crate::store::memory::MemoryStore;
use crate::wire::{Answer, Compared, Envelope, Heartbeat, VERSION};

fn at(millis: u64) -> Now {
    Now {
        instant: Instant(millis * 1000),
        wall: WallTime(millis),
    }
}

fn heartbeat(n: u8, incarnation: u64) -> Heartbeat {
    let key = PublicKey([n; 32]);
    let id = NodeId::from_public_key(&key.0);
    let address = format!("http://127.0.0.1:{n}");
    Heartbeat {
        version: VERSION,
        cluster: "c".into(),
        id,
        incarnation,
        address,
        key,
    }
}

fn datagram(heartbeat: &Heartbeat) -> Input {
    Input::Datagram(serde_json::to_vec(heartbeat).expect("serialises"))
}

/// Node 1, alone, with its first heartbeat and exchange behind it.
fn node() -> Node<MemoryStore> {
    let config = Config {
        heartbeats: true,
        ..Config::new("c", "http://127.0.0.1:1".into())
    };
    let identity = Identity {
        key: PublicKey([1; 32]),
        incarnation: 1,
    };
    let mut node = Node::new(
        config,
        identity,
        vec![],
        vec![],
        MemoryStore::default(),
        [0; 32],
        at(0),
    )
    .expect("an empty disk can be read");
    tick(&mut node, 0);
    node
}

fn given(node: &mut Node<MemoryStore>, millis: u64, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    node.handle(at(millis), input, &mut out);
    out
}

fn tick(node: &mut Node<MemoryStore>, millis: u64) -> Vec<Output> {
    given(node, millis, Input::Tick)
}

fn called(out: &[Output]) -> Vec<(OwnCall, NodeId)> {
    let call = |output: &Output| {
        if let Output::Call(call, target, _) = output {
            Some((*call, target.id?))
        } else {
            None
        }
    };
    out.iter().filter_map(call).collect()
}

/// The state of each other member, as the node shows it to users and as it tells it to others.
fn states(node: &mut Node<MemoryStore>, millis: u64) -> Vec<(MemberState, MemberState)> {
    given(node, millis, Input::Tick);
    let shown = node.members(at(millis));
    let others = shown.iter().filter(|view| !view.is_self);
    others
        .map(|view| {
            (
                view.member.state,
                node.membership.member(view.member.id).expect("known").state,
            )
        })
        .collect()
}

#[test]
fn a_newcomer_heard_by_a_lonely_node_is_exchanged_with_at_once_and_kept_when_it_answers() {
    let mut node = node();
    let out = given(&mut node, 1, datagram(&heartbeat(2, 1)));
    let kept = |out: &[Output]| {
        out.iter()
            .any(|output| matches!(output, Output::Persist(persist) if persist.members.len() == 1))
    };
    let [(call, sender)] = called(&out)[..] else {
        panic!("{out:?}")
    };
    assert_eq!((sender, kept(&out)), (heartbeat(2, 1).id, false));
    let body = Answer::Exchange(Compared::default());
    let answer = Envelope {
        version: VERSION,
        cluster: "c".into(),
        network: None,
        sender,
        incarnation: 1,
        body,
    };
    assert!(kept(&given(
        &mut node,
        2,
        Input::Answered(call, Ok(answer))
    )));
}

#[test]
fn who_falls_silent_is_called_at_once_and_told_to_others_only_if_that_fails() {
    for answers in [false, true] {
        let mut node = node();
        let first = called(&given(&mut node, 1, datagram(&heartbeat(2, 1))));
        assert_eq!(
            states(&mut node, 2),
            [(MemberState::Alive, MemberState::Alive)]
        );
        (100..480)
            .step_by(100)
            .for_each(|millis| drop(tick(&mut node, millis)));
        let call = called(&tick(&mut node, 481))[0].0;
        assert_ne!(call, first[0].0);
        assert_eq!(
            states(&mut node, 482),
            [(MemberState::Suspect, MemberState::Alive)],
            "suspected here, and only here"
        );
        let answer = if answers {
            CallError::Busy
        } else {
            CallError::Unreachable
        };
        let again = called(&given(
            &mut node,
            490,
            Input::Answered(call, Err(answer.clone())),
        ));
        assert_eq!(
            again.len(),
            usize::from(!answers),
            "with nobody else to ask, it is called once more itself"
        );
        again.into_iter().for_each(|(call, _)| {
            drop(given(
                &mut node,
                490,
                Input::Answered(call, Err(answer.clone())),
            ))
        });
        let state = states(&mut node, 491);
        assert_eq!(
            state,
            [if answers {
                (MemberState::Alive, MemberState::Alive)
            } else {
                (MemberState::Suspect, MemberState::Suspect)
            }]
        );
    }
}

#[test]
fn a_heartbeat_of_a_greater_incarnation_or_another_address_is_a_new_claim_and_an_older_one_none() {
    let mut node = node();
    given(&mut node, 1, datagram(&heartbeat(2, 5)));
    given(
        &mut node,
        2,
        datagram(&Heartbeat {
            address: "http://127.0.0.1:99".into(),
            ..heartbeat(2, 6)
        }),
    );
    given(&mut node, 3, datagram(&heartbeat(2, 4)));
    let member = node
        .membership
        .member(heartbeat(2, 1).id)
        .cloned()
        .expect("known");
    assert_eq!(
        (member.incarnation, member.address.as_str()),
        (6, "http://127.0.0.1:99")
    );
}

#[test]
fn its_own_heartbeats_and_hostile_ones_change_nothing() {
    let mut node = node();
    for (input, ignored) in [
        (datagram(&heartbeat(1, 1)), 0),
        (Input::Datagram(b"{".to_vec()), 1),
        (Input::Datagram(vec![0xff; 5000]), 2),
        (
            datagram(&Heartbeat {
                cluster: "d".into(),
                ..heartbeat(2, 1)
            }),
            3,
        ),
        (
            datagram(&Heartbeat {
                key: PublicKey([9; 32]),
                ..heartbeat(2, 1)
            }),
            4,
        ),
    ] {
        assert_eq!(given(&mut node, 1, input), []);
        assert_eq!(node.counters.heartbeats_ignored, ignored);
    }
    assert!(states(&mut node, 2).is_empty());
    assert_eq!(
        (
            node.counters.heartbeats_sent,
            node.counters.heartbeats_heard
        ),
        (1, 0)
    );
}

#[test]
fn a_flood_of_newcomers_is_bounded_and_members_are_heard_all_the_same() {
    let mut node = node();
    for n in 2..=u8::MAX {
        given(&mut node, 1, datagram(&heartbeat(n, 1)));
    }
    assert_eq!(
        node.membership.others().count(),
        crate::membership::lan::MAX_NEIGHBOURS
    );
    let heard = node.counters.heartbeats_heard;
    given(&mut node, 2, datagram(&heartbeat(2, 1)));
    assert_eq!(node.counters.heartbeats_heard, heard + 1);
    node.check();
}

#[test]
fn a_node_that_leaves_beats_no_more() {
    let mut node = node();
    given(&mut node, 1, Input::Command(ClientCall(1), Command::Leave));
    assert!(tick(&mut node, 1000).is_empty());
    assert!(given(&mut node, 1001, datagram(&heartbeat(2, 1))).is_empty());
}
