//! Tests how the simulator counts the rounds of a causal broadcast.

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::log::causal::CausalReport;
use gossip_cdn_protocol::log::message::{Body, Channel, Frontier, Message, MessageId};
use gossip_cdn_protocol::log::rpc::{Ask, LogAnswer, LogCall, News, PageItem, Update};
use gossip_cdn_protocol::{NodeId, WallTime};
use gossip_cdn_sim::broadcasts::Broadcasts;

fn node(n: u8) -> NodeId {
    NodeId::from_public_key(&[n; 32])
}

/// The message that node 0 sends.
fn message() -> Message {
    Message {
        id: MessageId {
            sender: node(0),
            channel: Channel::Causal,
            sequence: 1,
        },
        frontier: Frontier::default(),
        media_type: "text/plain".to_owned(),
        body: Body::of(b"heard?".to_vec()),
        sent: WallTime(0),
    }
}

/// One node tells another something.
fn send(broadcasts: &mut Broadcasts, [from, to]: [u8; 2], report: CausalReport) {
    let call = LogCall {
        log: uuid::Uuid::nil(),
        ask: Ask::News(News {
            report,
            ..News::default()
        }),
    };
    broadcasts.on_call(node(from), node(to), &call);
}

/// Node 1 has got the message of node 0 in one round.
fn one_sent() -> Broadcasts {
    let mut broadcasts = Broadcasts::default();
    broadcasts.on_said(ClientCall(1), 5);
    broadcasts.on_accepted(ClientCall(1), message().id);
    send(
        &mut broadcasts,
        [0, 1],
        CausalReport {
            messages: vec![message()],
            ..CausalReport::default()
        },
    );
    broadcasts
}

/// The rounds in which nodes other than 0 got the message, and those in which they delivered it,
/// both sorted.
fn rounds(broadcasts: &Broadcasts) -> [Vec<u64>; 2] {
    let (heard, delivered) = broadcasts.rounds();
    [heard, delivered].map(|mut rounds| {
        rounds.sort_unstable();
        rounds
    })
}

#[test]
fn a_round_is_a_call_and_a_page_costs_three() {
    let mut broadcasts = one_sent();
    let id = message().id;
    send(
        &mut broadcasts,
        [1, 2],
        CausalReport {
            holds: vec![id],
            ..CausalReport::default()
        },
    );
    assert_eq!(rounds(&broadcasts), [vec![1], vec![]]);
    send(
        &mut broadcasts,
        [1, 2],
        CausalReport {
            messages: vec![message()],
            ..CausalReport::default()
        },
    );
    assert_eq!(
        rounds(&broadcasts),
        [vec![1, 3], vec![]],
        "node 2 heard the name in round 2 and had to ask"
    );
    broadcasts.on_delivered(node(2), id, 10);
    let page = Update {
        items: vec![PageItem::Message(message())],
        next: None,
    };
    broadcasts.on_answer(node(2), node(3), &LogAnswer::Update(page));
    broadcasts.on_delivered(node(3), id, 20);
    assert_eq!(rounds(&broadcasts), [vec![1, 3, 6], vec![3, 6]]);
    assert_eq!(broadcasts.times().collect::<Vec<_>>(), [15]);
}

#[test]
fn a_message_is_delivered_with_the_news_that_was_missing() {
    let mut broadcasts = one_sent();
    let id = message().id;
    send(
        &mut broadcasts,
        [1, 0],
        CausalReport {
            holds: vec![id],
            ..CausalReport::default()
        },
    );
    broadcasts.on_delivered(node(0), id, 6);
    send(
        &mut broadcasts,
        [0, 1],
        CausalReport {
            delivered: vec![id],
            ..CausalReport::default()
        },
    );
    broadcasts.on_delivered(node(1), id, 7);
    assert_eq!(
        rounds(&broadcasts),
        [vec![1], vec![3]],
        "a voter's word came back, and went out; the message was there long before"
    );
}
