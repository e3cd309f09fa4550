//! Tests a node of a closed network among members of other protocol versions.

use crate::calls::PeerCall;
use crate::io::{CallError, Input, Output, Refusal};
use crate::log::replica::Network as _;
use crate::model::admission::{Credentials, Enrolment, Invitation, OwnerKey};
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState};
use crate::model::owner::{Guest, OwnerId};
use crate::model::signing::SecretKey;
use crate::model::time::{Instant, Now, WallTime};
use crate::node::{Acceptance, Config, Identity, Node};
use crate::store::memory::MemoryStore;
use crate::wire::{Envelope, Incompatible, Probe, Request, VERSION};

const NOW: Now = Now {
    instant: Instant(0),
    wall: WallTime(0),
};
const TOO_NEW: Incompatible = Incompatible {
    theirs: VERSION + 2,
};
/// Nodes from this number on belong to a guest.
const FIRST_GUEST: u8 = 10;

fn invitation(number: u8) -> Invitation {
    let founder = OwnerKey::of_founder([100; 32], crate::model::fixture::NETWORK);
    let until = WallTime(1000);
    if number < FIRST_GUEST {
        return founder.invite([101; 32], until, 10, vec![]);
    }
    founder
        .invite_guest(
            [number; 32],
            until,
            Guest {
                id: OwnerId(number.into()),
                name: "ada".into(),
            },
            vec![],
        )
        .unwrap()
}

fn credentials(number: u8) -> Credentials {
    let key = SecretKey::from([number; 32]);
    Credentials {
        node: Enrolment::Invited(invitation(number))
            .node_credentials(&key)
            .unwrap(),
        key,
        name: None,
    }
}

fn member(number: u8) -> Member {
    let credentials = credentials(number);
    let address = format!("http://127.0.0.1:{number}");
    let key = credentials.node.first;
    let id = NodeId::from_public_key(&key.0);
    credentials.sign_claim(Member {
        id,
        address,
        incarnation: 1,
        state: MemberState::Alive,
        key,
        proof: None,
    })
}

/// Node 1, which knows those members.
fn node(others: &[u8]) -> Node<MemoryStore> {
    let config = Config {
        credentials: Some(credentials(1)),
        ..Config::new("c", member(1).address)
    };
    let identity = Identity {
        key: member(1).key,
        incarnation: 1,
    };
    let others = others.iter().copied().map(member).collect();
    Node::new(
        config,
        identity,
        others,
        vec![],
        MemoryStore::default(),
        [0; 32],
        NOW,
    )
    .unwrap()
}

/// The node calls that member, which is two versions ahead, and so refuses that call and all that
/// follow from it.
fn call_newer(node: &mut Node<MemoryStore>, number: u8) {
    let mut out = Vec::new();
    let id = member(number).id;
    node.begin_exchange(NOW, id, &mut out);
    while let Some(output) = out.pop() {
        if let Output::Call(call, target, _) = output
            && target.id == Some(id)
        {
            node.handle(
                NOW,
                Input::Answered(call, Err(CallError::Incompatible(TOO_NEW))),
                &mut out,
            );
        }
    }
}

/// That member calls the node. Returns the version of the answer.
fn be_called(node: &mut Node<MemoryStore>, number: u8, version: u32) -> Result<u32, Refusal> {
    let body = Request::Probe(Probe {
        id: member(1).id,
        address: member(1).address,
    });
    let request = Envelope {
        version,
        cluster: "c".into(),
        network: None,
        sender: member(number).id,
        incarnation: 1,
        body,
    };
    let mut out = Vec::new();
    node.handle(NOW, Input::Request(PeerCall(1), request), &mut out);
    let answer = out.into_iter().find_map(|output| {
        if let Output::Answer(_, answer) = output {
            Some(answer)
        } else {
            None
        }
    });
    answer.unwrap().map(|answer| answer.version)
}

#[test]
fn a_node_answers_the_next_version_in_its_own_and_refuses_the_one_after() {
    let mut node = node(&[2]);
    assert_eq!(be_called(&mut node, 2, VERSION + 1), Ok(VERSION));
    assert_eq!(
        be_called(&mut node, 2, VERSION + 2),
        Err(Refusal::Incompatible(TOO_NEW))
    );
}

#[test]
fn an_incompatible_member_does_not_stop_the_writes_of_the_only_node_that_it_reaches() {
    for others in [&[2][..], &[2, 3]] {
        let mut node = node(others);
        call_newer(&mut node, 2);
        assert_eq!(node.acceptance(), Acceptance::Accepted);
        let status = node.status(NOW).unwrap();
        assert_eq!(
            (status.incompatible, status.refused),
            ([(member(2).id, TOO_NEW.theirs)].into(), None)
        );
    }
}

#[test]
fn a_node_is_refused_only_while_a_majority_is_incompatible() {
    let mut node = node(&[2, 3]);
    call_newer(&mut node, 2);
    call_newer(&mut node, 3);
    assert_eq!(node.acceptance(), Acceptance::Refused);
    be_called(&mut node, 3, VERSION + 1).unwrap();
    assert_eq!(node.acceptance(), Acceptance::Accepted);
}

#[test]
fn guests_outnumber_nobody() {
    let mut node = node(&[FIRST_GUEST, FIRST_GUEST + 1]);
    call_newer(&mut node, FIRST_GUEST);
    call_newer(&mut node, FIRST_GUEST + 1);
    assert_eq!(
        (
            node.acceptance(),
            node.status(NOW).unwrap().incompatible.len()
        ),
        (Acceptance::Accepted, 2)
    );
}

#[test]
fn a_voter_that_this_node_has_never_known_loses_its_vote() {
    let node = node(&[2]);
    assert_eq!(
        [2, 3].map(|number| node.membership.vacated_after(member(number).id).is_some()),
        [false, true]
    );
}
