//! Reads the message histories of several nodes over HTTP, and checks that they are consistent.
//!
//! 1. Each history contains every accepted message exactly once, and only messages that a client
//!    sent.
//! 2. Messages from the same node appear in sequence. Causal messages have no gaps in their
//!    sequence numbers. Ordered messages may have gaps after the node restarted.
//! 3. A message appears after any message that its client had read before sending it.
//! 4. Ordered messages are numbered 1, 2, 3, ... in delivery order, with the same numbers on every
//!    node.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_cluster::interruption::go_on;
use serde_json::Value;

use crate::harness::agreement::PATIENCE;
use crate::harness::client::Client;
use crate::harness::report::{Broken, claim};
use crate::harness::waiting::wait;

/// The most messages that a node returns at once.
const PAGE: usize = 1000;

/// A message that a client sent to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Posted {
    /// It is unique.
    pub(crate) body: String,
    /// The id of the message, if the node accepted it. If the node did not answer, the histories
    /// may have the message or not.
    pub(crate) id: Option<String>,
    /// The message that its client had read before.
    pub(crate) answers: Option<String>,
}

/// A message as a node shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: String,
    pub(crate) body: String,
    origin: String,
    sequence: u64,
    number: Option<u64>,
}

impl Entry {
    fn of(message: &Value) -> Result<Self, Broken> {
        let text = |name: &str| {
            message[name]
                .as_str()
                .map(ToOwned::to_owned)
                .ok_or_else(|| Broken::new(format!("no {name} in {message}")))
        };
        let sequence = message["sequence"]
            .as_u64()
            .ok_or_else(|| Broken::new(format!("no sequence in {message}")))?;
        // An origin numbers its causal and its ordered messages separately.
        let origin = format!("{} {}", text("channel")?, text("sender")?);
        Ok(Self {
            id: text("id")?,
            body: text("body")?,
            origin,
            sequence,
            number: message["number"].as_u64(),
        })
    }
}

/// The messages after the cursor, at most a page. Moves the cursor on.
pub(crate) fn page(client: &mut Client, cursor: &mut Option<String>) -> Result<Vec<Entry>, Broken> {
    let after = cursor
        .as_ref()
        .map(|cursor| format!("&after={cursor}"))
        .unwrap_or_default();
    let answer = client.send("GET", &format!("/-/messages?limit={PAGE}{after}"), &[])?;
    claim(answer.status == 200, || {
        format!("the history cannot be read: {}", answer.status)
    })?;
    let page: Value = serde_json::from_slice(&answer.body)?;
    let messages = page["messages"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    if let Some(last) = messages.last().and_then(|last| last["cursor"].as_str()) {
        *cursor = Some(last.to_owned());
    }
    messages.iter().map(Entry::of).collect()
}

/// A node's whole history, in its order of delivery.
pub(crate) fn read(client: &mut Client) -> Result<Vec<Entry>, Broken> {
    let mut history = Vec::new();
    let mut cursor = None;
    loop {
        go_on()?;
        let page = page(client, &mut cursor)?;
        if page.is_empty() {
            return Ok(history);
        }
        history.extend(page);
    }
}

/// Waits until all nodes have delivered the same number of messages, at least `least`, and none is
/// pending.
pub(crate) fn settle(clients: &mut [Client], least: u64) -> Result<std::time::Duration, Broken> {
    wait("all have delivered everything", PATIENCE, || {
        let told = clients
            .iter_mut()
            .map(Client::status)
            .collect::<Result<Vec<Value>, _>>()?;
        let messages = |status: &Value| status["history"]["messages"].as_u64().unwrap_or_default();
        let quiet = |status: &Value| {
            status["history"]["pending"] == 0 && messages(status) == messages(&told[0])
        };
        Ok(messages(&told[0]) >= least && told.iter().all(quiet))
    })
}

/// How many voters a node knows.
pub(crate) fn voters(client: &mut Client) -> Result<usize, Broken> {
    Ok(client.status()?["epoch"]["voters"]
        .as_array()
        .map_or(0, Vec::len))
}

/// Fails unless the histories pass all checks against what was posted.
pub(crate) fn check(histories: &[Vec<Entry>], posted: &[Posted]) -> Result<(), Broken> {
    let by_body: BTreeMap<&str, &Posted> = posted
        .iter()
        .map(|posted| (posted.body.as_str(), posted))
        .collect();
    claim(by_body.len() == posted.len(), || {
        "two messages with the same body were posted".to_owned()
    })?;
    for (node, history) in histories.iter().enumerate() {
        let places = places(node, history)?;
        for entry in history {
            let posted = by_body.get(entry.body.as_str());
            let known =
                posted.is_some_and(|posted| posted.id.as_ref().is_none_or(|id| *id == entry.id));
            claim(known, || {
                format!(
                    "node {node} shows {} with a body that nobody gave under that name",
                    entry.id
                )
            })?;
        }
        for Posted { id, answers, .. } in posted {
            let Some(id) = id else { continue };
            let place = places.get(id.as_str()).ok_or_else(|| {
                Broken::new(format!("{id} was accepted and is not at node {node}"))
            })?;
            let first = answers.as_ref().is_none_or(|question| {
                places
                    .get(question.as_str())
                    .is_some_and(|before| before < place)
            });
            claim(first, || {
                format!("at node {node} the answer {id} does not stand after its question")
            })?;
        }
        origins(node, history)?;
    }
    let all = |history: &[Entry]| {
        history
            .iter()
            .map(|entry| entry.id.clone())
            .collect::<BTreeSet<_>>()
    };
    let numbers = |history: &[Entry]| {
        history
            .iter()
            .filter(|entry| entry.number.is_some())
            .map(|entry| entry.id.clone())
            .collect::<Vec<_>>()
    };
    for (node, pair) in histories.windows(2).enumerate() {
        claim(all(&pair[0]) == all(&pair[1]), || {
            format!("node {node} and the next one have other messages")
        })?;
        claim(numbers(&pair[0]) == numbers(&pair[1]), || {
            format!("node {node} and the next one number messages differently")
        })?;
    }
    Ok(())
}

/// The position of each message. Fails if one comes twice, or if the numbers do not run from 1
/// without a gap.
fn places(node: usize, history: &[Entry]) -> Result<BTreeMap<&str, usize>, Broken> {
    let mut places = BTreeMap::new();
    let mut number = 0;
    for (place, entry) in history.iter().enumerate() {
        claim(places.insert(entry.id.as_str(), place).is_none(), || {
            format!("node {node} delivered {} twice", entry.id)
        })?;
        if let Some(found) = entry.number {
            number += 1;
            claim(found == number, || {
                format!(
                    "node {node} numbers {} {found}, and it is number {number}",
                    entry.id
                )
            })?;
        }
    }
    Ok(places)
}

/// Checks that each origin's messages come in their order, and that no causal one is left out.
fn origins(node: usize, history: &[Entry]) -> Result<(), Broken> {
    let mut last: BTreeMap<&str, u64> = BTreeMap::new();
    for entry in history {
        let last = last.entry(&entry.origin).or_default();
        let follows =
            entry.sequence == *last + 1 || entry.number.is_some() && entry.sequence > *last;
        claim(follows, || {
            format!(
                "at node {node} {} comes after the origin's number {last}",
                entry.id
            )
        })?;
        *last = entry.sequence;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(channel: char, sequence: u64, number: Option<u64>) -> Entry {
        let id = format!("{channel}{sequence}.a");
        Entry {
            body: id.clone(),
            id,
            origin: format!("{channel} a"),
            sequence,
            number,
        }
    }

    /// Two causal messages and two ordered ones; the second causal one answers the first ordered
    /// one.
    fn right() -> (Vec<Entry>, Vec<Posted>) {
        let history = vec![
            entry('c', 1, None),
            entry('o', 1, Some(1)),
            entry('c', 2, None),
            entry('o', 2, Some(2)),
        ];
        let posted = |entry: &Entry| {
            let answers = (entry.id == "c2.a").then(|| "o1.a".to_owned());
            Posted {
                body: entry.body.clone(),
                id: Some(entry.id.clone()),
                answers,
            }
        };
        let posted = history.iter().map(posted).collect();
        (history, posted)
    }

    fn verdict(change: impl Fn(&mut Vec<Entry>, &mut Vec<Posted>)) -> String {
        let (history, mut posted) = right();
        let mut other = history.clone();
        change(&mut other, &mut posted);
        check(&[history, other], &posted)
            .map_or_else(|broken| broken.to_string(), |()| "right".to_owned())
    }

    #[test]
    fn what_breaks_a_promise_is_told() {
        assert_eq!(verdict(|_, _| {}), "right");
        assert_eq!(verdict(|_, posted| posted[0].id = None), "right");
        assert!(
            verdict(|history, _| drop(history.pop())).contains("accepted and is not at node 1")
        );
        assert!(verdict(|history, _| history.push(entry('c', 1, None))).contains("twice"));
        assert!(verdict(|history, _| history.swap(1, 2)).contains("after its question"));
        assert!(verdict(|history, _| history[3].number = Some(3)).contains("it is number 2"));
        assert!(
            verdict(|history, _| history[0].body = "invented".to_owned()).contains("nobody gave")
        );
        assert!(
            verdict(|history, _| history[2].sequence = 3).contains("after the origin's number 1")
        );
        assert!(
            verdict(|history, _| history[3].sequence = 1).contains("after the origin's number 1")
        );
        assert_eq!(verdict(|history, _| history[3].sequence = 300), "right");
        let unanswered = verdict(|history, posted| {
            posted[3].id = None;
            history.pop();
        });
        assert!(unanswered.contains("other messages"), "{unanswered}");
    }

    #[test]
    fn numbers_that_differ_are_told() {
        let (one, posted) = right();
        let mut other = one.clone();
        (other[1].id, other[3].id) = (other[3].id.clone(), other[1].id.clone());
        (other[1].sequence, other[3].sequence) = (1, 2);
        let posted: Vec<Posted> = posted
            .into_iter()
            .map(|posted| Posted {
                id: None,
                answers: None,
                ..posted
            })
            .collect();
        let told = check(&[one, other], &posted)
            .map_or_else(|broken| broken.to_string(), |()| String::new());
        assert!(told.contains("number messages differently"), "{told}");
    }
}
