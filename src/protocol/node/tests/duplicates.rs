//! Tests how a node reacts when it detects that another node uses the same key.

use crate::calls::{ClientCall, PeerCall};
use crate::io::{Command, Input, Output, Refusal, Reply, SayError, WriteError};
use crate::log::conflict::Conflict;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId, PublicKey};
use crate::model::member::{Member, MemberState};
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, Now, WallTime};
use crate::model::version::vector_clock::VectorClock;
use crate::model::version::{Content, Version};
use crate::node::{Config, Identity, Node};
use crate::store::memory::MemoryStore;
use crate::wire::{Envelope, Introduction, MembersRequest, RecordEntry, Request, Rumors, VERSION};

fn deleted(n: u8, stamp: u64) -> Record {
    let writer = member(n, 1, n).id;
    let stamp = Stamp(stamp);
    let clock: VectorClock = [(writer, stamp)].into_iter().collect();
    Record::from(vec![Version::new(stamp, writer, Content::Tombstone, clock)])
}

fn member(n: u8, incarnation: u64, port: u8) -> Member {
    let key = PublicKey([n; 32]);
    let address = format!("http://127.0.0.1:{port}");
    Member {
        id: NodeId::from_public_key(&key.0),
        address,
        incarnation,
        state: MemberState::Alive,
        key,
        proof: None,
    }
}

/// Node 1 in its fourth run, which knows node 2.
fn node() -> Node<MemoryStore> {
    let config = Config {
        bootstraps: vec!["http://b".into()],
        ..Config::new("c", member(1, 4, 1).address)
    };
    let identity = Identity {
        key: PublicKey([1; 32]),
        incarnation: 4,
    };
    Node::new(
        config,
        identity,
        vec![member(2, 1, 2)],
        vec![],
        MemoryStore::with_every_block(),
        [0; 32],
        at(0),
    )
    .expect("the disk can be read")
}

fn at(seconds: u64) -> Now {
    Now {
        instant: Instant(seconds * 1_000_000),
        wall: WallTime(seconds * 1000),
    }
}

fn given(node: &mut Node<MemoryStore>, seconds: u64, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    node.handle(at(seconds), input, &mut out);
    out
}

fn request(from: u8, body: Request) -> Input {
    let sender = member(from, 1, from).id;
    Input::Request(
        PeerCall(7),
        Envelope {
            version: VERSION,
            cluster: "c".into(),
            network: None,
            sender,
            incarnation: 1,
            body,
        },
    )
}

fn members(from: u8, claim: Member) -> Input {
    request(
        from,
        Request::Members(MembersRequest {
            members: vec![claim],
            full: true,
        }),
    )
}

fn rumor(record: Record) -> Input {
    request(
        2,
        Request::Rumors(Rumors {
            records: vec![RecordEntry {
                id: BlobId(uuid::Uuid::from_u128(1)),
                versions: record,
            }],
            ..Rumors::default()
        }),
    )
}

fn conflict(out: &[Output]) -> Option<&Conflict> {
    out.iter().find_map(|output| {
        if let Output::IdentityTaken(conflict) = output {
            Some(conflict)
        } else {
            None
        }
    })
}

#[test]
fn what_contradicts_an_identity_ends_it_wherever_it_is_heard() {
    let elsewhere = Conflict::Elsewhere("http://127.0.0.1:9".into());
    for (input, expected) in [
        (members(2, member(1, 4, 9)), Some(elsewhere.clone())),
        (members(1, member(1, 4, 9)), Some(elsewhere)),
        (
            members(1, member(1, 5, 1)),
            Some(Conflict::UnknownIncarnation(5)),
        ),
        (members(2, member(1, 3, 9)), None),
        (rumor(deleted(1, 5)), Some(Conflict::UnknownStamp(Stamp(5)))),
        (rumor(deleted(2, 5)), None),
    ] {
        let out = given(&mut node(), 0, input);
        assert_eq!(conflict(&out), expected.as_ref());
    }
    // A claim of a bootstrap node counts like a member's.
    let mut node = node();
    let out = given(&mut node, 0, Input::Tick);
    let joined = out.iter().find_map(|output| {
        if let Output::Join(call, ..) = output {
            Some(*call)
        } else {
            None
        }
    });
    let out = given(
        &mut node,
        0,
        Input::Joined(
            joined.expect("it joins"),
            Ok(Introduction {
                members: vec![member(1, 9, 1)],
                founder: false,
            }),
        ),
    );
    assert_eq!(conflict(&out), Some(&Conflict::UnknownIncarnation(9)));
}

#[test]
fn nothing_leaves_under_an_identity_that_was_given_up_and_whoever_waits_is_told() {
    let mut node = node();
    let timeout = std::time::Duration::from_secs(60);
    let write = |copies| crate::io::Write {
        copies,
        timeout,
        ..crate::io::Write::new(None, put())
    };
    let out = given(
        &mut node,
        0,
        Input::Command(ClientCall(1), Command::Write(write(3))),
    );
    let persist_id = out.iter().find_map(|output| {
        if let Output::Persist(persist) = output {
            Some(persist.id)
        } else {
            None
        }
    });
    given(
        &mut node,
        0,
        Input::Command(
            ClientCall(2),
            Command::Introduce("http://127.0.0.1:5".into()),
        ),
    );
    let stopped = Output::Answer(
        PeerCall(7),
        Err(Refusal::Stopped {
            cluster: "c".into(),
        }),
    );
    assert_eq!(
        given(&mut node, 2, rumor(deleted(1, 5))),
        std::slice::from_ref(&stopped),
        "though an exchange was due"
    );
    assert_eq!(node.deadline(), None);
    let late = given(
        &mut node,
        9,
        Input::Command(ClientCall(3), Command::Write(write(1))),
    );
    assert_eq!(
        late,
        [Output::Reply(
            ClientCall(3),
            Reply::Write(Err(WriteError::KeyTaken))
        )]
    );
    let late = given(
        &mut node,
        9,
        Input::Command(ClientCall(4), Command::Say(say())),
    );
    assert_eq!(
        late,
        [Output::Reply(
            ClientCall(4),
            Reply::Say(Err(SayError::KeyTaken))
        )]
    );
    assert!(
        node.status(at(9)).is_ok(),
        "how it is can be read all the while"
    );
    assert_eq!(
        given(&mut node, 9, members(2, member(3, 1, 3))),
        std::slice::from_ref(&stopped)
    );
    assert_eq!(given(&mut node, 9, Input::Tick), []);

    let out = given(
        &mut node,
        9,
        Input::Persisted(persist_id.expect("a write is persisted"), Ok(())),
    );
    let is_answer = |output: &Output| matches!(output, Output::Reply(ClientCall(1), Reply::Write(Ok(written))) if written.copies == 1);
    assert!(out.iter().any(is_answer), "it is durable here: {out:?}");
    assert!(out.iter().any(|output| matches!(
        output,
        Output::Reply(ClientCall(2), Reply::Introduce(Err(_)))
    )));
    assert!(
        out.iter()
            .all(|output| matches!(output, Output::Reply(..) | Output::IdentityTaken(_))),
        "{out:?}"
    );
    assert!(conflict(&out).is_some());
    assert_eq!(given(&mut node, 9, rumor(deleted(1, 6))), [stopped]);
    assert_eq!(node.counters().keys_taken, 1);
}

#[test]
fn a_disk_that_refuses_while_the_identity_ends_stops_the_node_instead() {
    let mut node = node();
    let write = crate::io::Write::new(None, put());
    let out = given(
        &mut node,
        0,
        Input::Command(ClientCall(1), Command::Write(write)),
    );
    let persist_id = out.iter().find_map(|output| {
        if let Output::Persist(persist) = output {
            Some(persist.id)
        } else {
            None
        }
    });
    given(&mut node, 0, rumor(deleted(1, 5)));
    let out = given(
        &mut node,
        0,
        Input::Persisted(
            persist_id.expect("a write is persisted"),
            Err(StoreError("full".into())),
        ),
    );
    assert!(
        matches!(out.last(), Some(Output::Stop(_))) && conflict(&out).is_none(),
        "{out:?}"
    );
}

fn say() -> crate::io::Say {
    let body = crate::log::message::Body::Text("a".into());
    crate::io::Say {
        channel: crate::log::message::Channel::Causal,
        media_type: "text/plain".into(),
        body,
        wait: None,
    }
}

fn put() -> crate::model::condition::Change {
    let block = crate::Block {
        hash: ContentHash::of(b"a"),
        size: 1,
    };
    crate::model::condition::Change::Put(crate::Payload::new(
        block.into(),
        "text/plain".into(),
        Default::default(),
    ))
}

#[test]
fn a_core_that_follows_goes_on_counting_and_keeps_its_key_though_it_is_slandered() {
    let first = given(&mut node(), 0, Input::Tick);
    let mut node = node();
    assert!(!first.is_empty());
    let counters = crate::io::Counters {
        keys_taken: 1,
        writes: 5,
        ..node.counters()
    };
    node.follow(counters);
    assert_eq!(node.counters(), counters);
    let out = given(&mut node, 1, members(2, member(1, 6, 9)));
    assert_eq!(conflict(&out), None);
    assert!(
        out.iter().any(
            |output| matches!(output, Output::Persist(persist) if persist.incarnation == Some(7))
        ),
        "it is refuted"
    );
    for persist_id in out.iter().filter_map(|output| {
        if let Output::Persist(persist) = output {
            Some(persist.id)
        } else {
            None
        }
    }) {
        given(&mut node, 1, Input::Persisted(persist_id, Ok(())));
    }
    assert_eq!(
        conflict(&given(&mut node, 3600, members(2, member(1, 9, 9)))),
        None
    );
}

#[test]
fn a_node_that_has_been_among_others_for_a_while_keeps_its_key_though_it_is_slandered() {
    for (later, kept) in [(59, false), (60, true)] {
        let mut node = node();
        let called = |output| {
            if let Output::Call(call, target, _) = output {
                Some((call, target.id?))
            } else {
                None
            }
        };
        let called = given(&mut node, 0, Input::Tick)
            .into_iter()
            .find_map(called);
        let (call, sender) = called.expect("it exchanges");
        let body = crate::wire::Answer::Exchange(crate::wire::Compared::default());
        let answer = Envelope {
            version: VERSION,
            cluster: "c".into(),
            network: None,
            sender,
            incarnation: 1,
            body,
        };
        given(&mut node, 0, Input::Answered(call, Ok(answer)));
        for slander in [
            members(2, member(1, 4, 9)),
            members(2, member(1, 9, 1)),
            rumor(deleted(1, 5)),
        ] {
            let out = given(&mut node, later, slander);
            assert_eq!(conflict(&out).is_none(), kept, "after {later} s");
            if !kept {
                break;
            }
        }
    }
}

#[test]
fn who_is_about_to_stop_keeps_its_key() {
    let mut node = node();
    given(&mut node, 0, Input::Command(ClientCall(1), Command::Leave));
    assert_eq!(
        conflict(&given(&mut node, 1, members(2, member(1, 6, 9)))),
        None
    );
}
