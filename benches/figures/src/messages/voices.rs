//! Test clients that send a series of messages to a node, including replies to messages that they
//! have read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use gossip_cdn_cluster::interruption::go_on;
use serde_json::Value;

use crate::harness::client::Client;
use crate::harness::report::{Broken, claim};
use crate::messages::histories::{Posted, page};

/// How long a client that got no answer waits before it connects again.
const AGAIN: Duration = Duration::from_millis(50);

/// The behaviour of a client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Manner {
    /// One in this many of its messages is ordered; 0 for none.
    pub(crate) ordered: u64,
    /// One in this many answers the last message in the history of its node; 0 for none.
    pub(crate) answers: u64,
    /// One in this many waits for its delivery; 0 for none.
    pub(crate) waits: u64,
}

/// The state that all clients share.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) over: AtomicBool,
    /// Number of messages accepted so far.
    pub(crate) accepted: AtomicU64,
    /// Number of messages refused because too many were pending.
    pub(crate) refused: AtomicU64,
    /// Number of messages without an answer, because the node was dead or died during the request.
    pub(crate) unanswered: AtomicU64,
}

fn every(n: u64, of: u64) -> bool {
    of > 0 && n.is_multiple_of(of)
}

/// Runs `clients` clients, each until `most` of its messages are accepted, and `meanwhile` beside
/// them. If `most` is [`u64::MAX`], the clients stop when `meanwhile` has ended. Returns the
/// messages that they sent.
pub(crate) fn speak_all<C>(
    clients: usize,
    manner: Manner,
    connect: C,
    tally: &Tally,
    most: u64,
    meanwhile: impl FnOnce() -> Result<(), Broken>,
) -> Result<Vec<Posted>, Broken>
where
    C: Fn(usize) -> Result<Client, Broken> + Sync,
{
    std::thread::scope(|scope| {
        let connect = &connect;
        let speaking: Vec<_> = (0..clients)
            .map(|client| scope.spawn(move || speak(client, manner, connect, tally, most)))
            .collect();
        let done = meanwhile();
        if most == u64::MAX || done.is_err() {
            tally.over.store(true, Ordering::Relaxed);
        }
        let mut posted = Vec::new();
        for speaking in speaking {
            posted.extend(
                speaking
                    .join()
                    .map_err(|_| Broken::new("a client panicked"))??,
            );
        }
        done.map(|()| posted)
    })
}

/// The part of one client.
fn speak<C>(
    client: usize,
    manner: Manner,
    connect: &C,
    tally: &Tally,
    most: u64,
) -> Result<Vec<Posted>, Broken>
where
    C: Fn(usize) -> Result<Client, Broken>,
{
    let mut posted = Vec::new();
    let mut connection = None;
    let mut cursor = None;
    let mut accepted = 0;
    let mut turn = 0;
    while accepted < most && !tally.over.load(Ordering::Relaxed) {
        go_on()?;
        turn += 1;
        let Some(mut connected) = connection.take().or_else(|| connect(client).ok()) else {
            std::thread::sleep(AGAIN);
            continue;
        };
        let question = if every(turn, manner.answers) {
            question(&mut connected, &mut cursor)
        } else {
            Ok(None)
        };
        let Ok(answers) = question else { continue };
        let mut said = Posted {
            body: format!("{client}/{turn}"),
            id: None,
            answers,
        };
        match say(&mut connected, &said.body, turn, manner) {
            Ok(Some(id)) => {
                accepted += 1;
                tally.accepted.fetch_add(1, Ordering::Relaxed);
                said.id = Some(id);
                posted.push(said);
                connection = Some(connected);
            }
            Ok(None) => {
                tally.refused.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(AGAIN);
                connection = Some(connected);
            }
            Err(_) => {
                tally.unanswered.fetch_add(1, Ordering::Relaxed);
                posted.push(said);
            }
        }
    }
    Ok(posted)
}

/// The last of the messages that were delivered since the last look.
fn question(client: &mut Client, cursor: &mut Option<String>) -> Result<Option<String>, Broken> {
    Ok(page(client, cursor)?.pop().map(|last| last.id))
}

/// Sends one message. Returns its id, or `None` if it was refused.
fn say(
    client: &mut Client,
    body: &str,
    turn: u64,
    manner: Manner,
) -> Result<Option<String>, Broken> {
    let channel = if every(turn, manner.ordered) {
        "ordered"
    } else {
        "causal"
    };
    let wait = if every(turn, manner.waits) {
        "&wait=delivered&timeout=2"
    } else {
        "&timeout=0"
    };
    let answer = client.send(
        "POST",
        &format!("/-/messages?channel={channel}{wait}"),
        body.as_bytes(),
    )?;
    if answer.status == 503 {
        return Ok(None);
    }
    claim(answer.status == 201 || answer.status == 202, || {
        format!("a message was answered with {}", answer.status)
    })?;
    let taken: Value = serde_json::from_slice(&answer.body)?;
    Ok(taken["id"].as_str().map(ToOwned::to_owned))
}
