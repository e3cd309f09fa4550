//! Runs one of three nodes without a quorum for several minutes. The node must accept ordered
//! messages and list them as pending, but deliver none until a second node returns.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::client::Client;
use crate::harness::report::{Amount, Broken, Report, claim};
use crate::harness::waiting::pause;
use crate::messages::assembly::Assembly;
use crate::messages::histories::{Posted, check, read, settle};

const NODES: usize = 3;
/// The number of nodes that are killed, the first ones.
const KILLED: usize = NODES - 1;
/// The node that is left.
const LEFT: usize = KILLED;
/// Pause between two looks at the pending messages. Before each pause a message is sent on either
/// channel.
const LOOK: Duration = Duration::from_secs(1);

pub(crate) fn measure(alone: Duration) -> Result<Report, Broken> {
    let mut report = Report::default();
    let mut assembly = Assembly::of(NODES)?;
    let mut client = Client::new(&assembly.nodes[LEFT].server.url)?;
    let mut posted = vec![
        post(&mut client, "causal", 0)?,
        post(&mut client, "ordered", 0)?,
    ];
    let before = posted.len();
    settle(&mut assembly.clients()?, before as u64)?;
    for node in &mut assembly.nodes[..KILLED] {
        node.server.kill();
    }

    let begin = Instant::now();
    let mut looks = 0;
    while begin.elapsed() < alone {
        looks += 1;
        posted.push(post(&mut client, "causal", looks)?);
        posted.push(post(&mut client, "ordered", looks)?);
        pause(LOOK)?;
        look(
            &mut client,
            before,
            posted.get(before..).unwrap_or_default(),
        )?;
    }
    let waiting = posted.len() - before;
    let what = format!(
        "{} of {NODES} nodes down for {}",
        KILLED,
        Amount::Time(begin.elapsed())
    );
    report.note(
        &what,
        &format!(
            "{waiting} messages accepted by the third, half of them ordered; looked at {looks} \
             times"
        ),
    );

    let back = Instant::now();
    assembly.nodes[0].restart();
    let serving = back.elapsed();
    let mut two = vec![client, Client::new(&assembly.nodes[0].server.url)?];
    settle(&mut two, posted.len() as u64)?;
    let took = Amount::Time(back.elapsed());
    report.note(
        "one of them is started again",
        &format!(
            "it serves after {}, all is delivered at both after {took}",
            Amount::Time(serving)
        ),
    );
    for node in &mut assembly.nodes[1..KILLED] {
        node.restart();
    }
    let mut clients = assembly.clients()?;
    settle(&mut clients, posted.len() as u64)?;
    let histories = clients
        .iter_mut()
        .map(read)
        .collect::<Result<Vec<_>, _>>()?;
    check(&histories, &posted)?;
    report.row(
        "delivered by the minority",
        Amount::Count(0),
        Amount::Count(0),
    );
    report.row(
        "accepted and not shown as pending at every look",
        Amount::Count(0),
        Amount::Count(0),
    );
    report.row(
        "accepted and not exactly once in all three histories afterwards",
        Amount::Count(0),
        Amount::Count(0),
    );
    Ok(report)
}

fn post(client: &mut Client, channel: &str, number: u64) -> Result<Posted, Broken> {
    let body = format!("{channel} {number}");
    let answer = client.send(
        "POST",
        &format!("/-/messages?channel={channel}&timeout=0"),
        body.as_bytes(),
    )?;
    claim(answer.status == 202, || {
        format!("{body} was not accepted: {}", answer.status)
    })?;
    let taken: Value = serde_json::from_slice(&answer.body)?;
    Ok(Posted {
        body,
        id: taken["id"].as_str().map(ToOwned::to_owned),
        answers: None,
    })
}

/// Checks that every waiting message is listed as pending, and that none was delivered meanwhile.
fn look(client: &mut Client, before: usize, waiting: &[Posted]) -> Result<(), Broken> {
    let delivered = read(client)?;
    claim(delivered.len() == before, || {
        format!("the minority delivered {}", delivered.len() - before)
    })?;
    let listed = pending(client)?;
    let named: Vec<&str> = waiting
        .iter()
        .filter_map(|posted| posted.id.as_deref())
        .collect();
    let hidden = named.iter().find(|id| !listed.contains(**id));
    claim(hidden.is_none(), || {
        format!(
            "{} is not listed as pending",
            hidden.copied().unwrap_or_default()
        )
    })?;
    claim(listed.len() == waiting.len(), || {
        format!("{} are pending, {} wait", listed.len(), waiting.len())
    })?;
    for id in named.first().into_iter().chain(named.last()) {
        let answer = client.send("GET", &format!("/-/messages/{id}"), &[])?;
        let shown: Value = serde_json::from_slice(&answer.body)?;
        claim(shown["status"] == "pending", || {
            format!("{id} is shown as {shown}")
        })?;
    }
    Ok(())
}

/// The ids of all messages that are listed as pending.
fn pending(client: &mut Client) -> Result<BTreeSet<String>, Broken> {
    let mut names = BTreeSet::new();
    let mut after = String::new();
    loop {
        let answer = client.send(
            "GET",
            &format!("/-/messages?status=pending&limit=100{after}"),
            &[],
        )?;
        let page: Value = serde_json::from_slice(&answer.body)?;
        let messages = page["messages"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        names.extend(
            messages
                .iter()
                .filter_map(|message| message["id"].as_str().map(ToOwned::to_owned)),
        );
        let Some(next) = page["next"].as_str() else {
            return Ok(names);
        };
        after = format!("&after={next}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alone_of_three_a_node_keeps_what_it_takes_and_delivers_it_with_another() {
        measure(Duration::from_secs(5)).expect("the promises hold");
    }
}
