//! Writes the protocol core's events to the log, with a rate limit.
//!
//! Untrusted peers can trigger many of these events repeatedly and fill the disk, so logging is
//! rate-limited to [`MAX_LINES`] lines for each kind of event per [`SPAN`].

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use gossip_cdn_protocol::{Event, MemberState, Reachability};
use tokio::time::Instant;

use crate::peers::names::Names;

const SPAN: Duration = Duration::from_secs(10);
const MAX_LINES: u32 = 100;

/// Writes events into the log.
#[derive(Debug)]
pub(super) struct EventLog {
    /// When the current span began.
    since: Instant,
    /// The number of events of each kind in the current span.
    counts: HashMap<Discriminant<Event>, u32>,
}

impl EventLog {
    pub(super) fn new() -> Self {
        Self {
            since: Instant::now(),
            counts: HashMap::new(),
        }
    }

    /// Logs an event, unless its kind has reached the rate limit. Warns once when the limit is
    /// exceeded.
    pub(super) fn write(&mut self, event: &Event, names: &Names) {
        let count = self.count(event);
        if count <= MAX_LINES {
            log(event, names);
            return;
        }

        // Events that are only for debugging need no warning when there are many.
        let is_debug_event = matches!(event, Event::NoHolder(_) | Event::Delivered(_));
        if count == MAX_LINES + 1 && !is_debug_event {
            tracing::warn!(
                "too many similar log messages; suppressing them for up to {} s",
                SPAN.as_secs()
            );
        }
    }

    /// Counts an event, and returns how many of its kind there have been in the current span.
    fn count(&mut self, event: &Event) -> u32 {
        if self.since.elapsed() >= SPAN {
            *self = Self::new();
        }
        let count = self.counts.entry(discriminant(event)).or_default();
        *count = count.saturating_add(1);
        *count
    }
}

/// Writes the log line for an event. `names` supplies the names of members.
#[expect(clippy::too_many_lines, reason = "one arm for each event")]
fn log(event: &Event, names: &Names) {
    match event {
        Event::MemberChanged(id, MemberState::Alive) if names.knows(*id) => {
            tracing::info!(member = %id, "the peer {} is alive again", names.label(*id));
        }
        // The first meeting is logged when the name is known.
        Event::MemberChanged(id, MemberState::Alive) => {
            tracing::debug!(member = %id, "a peer is alive")
        }
        Event::MemberChanged(id, MemberState::Left) => {
            tracing::info!(member = %id, "the peer {} has left", names.label(*id))
        }
        Event::MemberChanged(id, MemberState::Forgotten) => {
            tracing::warn!(
                member = %id,
                "the peer {} was removed from the network (forgotten or expelled)",
                names.label(*id)
            )
        }
        Event::MemberChanged(id, state) => {
            tracing::warn!(member = %id, "the peer {} is {}", names.label(*id), state.name())
        }
        Event::Conflict(blob) => {
            tracing::info!(
                %blob,
                "a blob was written concurrently; reads return one version, but all are kept"
            )
        }
        Event::Misbehaved(sender, kind, detail) => {
            tracing::warn!(%sender, kind = kind.name(), "peer misbehaved: {detail}")
        }
        Event::Refuted(incarnation) => tracing::info!(
            incarnation,
            "this node was wrongly reported as down and has corrected the report"
        ),
        Event::RelaysChanged(relays) if relays.is_empty() => {
            tracing::info!("other members can connect to this node, so it needs no relay any more")
        }
        Event::RelaysChanged(relays) => tracing::info!(
            relays = Vec::from_iter(relays.iter().map(ToString::to_string)).join(","),
            "some members cannot connect to this node, probably because of NAT or a firewall; \
             they will use relays"
        ),
        Event::Reachability(Reachability::Unreachable) => tracing::error!(
            "no member can connect to this node, so it accepts no writes and takes no vote; run \
             `gossip-cdn doctor` for advice"
        ),
        Event::Reachability(reachability) => tracing::info!(
            reachability = reachability.name(),
            "this node no longer counts as unreachable"
        ),
        Event::NoHolder(hash) => {
            tracing::debug!(%hash, "cannot fetch a block: no node with a copy responds; will retry")
        }
        Event::Delivered(place) => {
            tracing::debug!(message = %place.id, index = place.index, "message delivered")
        }
        Event::LogJoined(founding) => {
            let message = if founding.descent.is_some() {
                "joined a history that a recovery founded"
            } else {
                "joined a message history"
            };
            tracing::info!(
                history = %founding.id,
                founder = %founding.founder,
                timeline = founding.timeline(),
                "{message}"
            );
        }
        Event::LogsApart(member, founding) => tracing::warn!(
            %member,
            history = %founding.id,
            "this node and another member have separate message histories; choose the history to \
             keep, and run `gossip-cdn message adopt` on the nodes that have the other history"
        ),
        Event::OtherNetwork(other) => tracing::warn!(
            address = other.address,
            network = %other.founding.ancestor(),
            "this node has met a node of another network, and exchanges nothing with it; if that \
             is a mistake, correct --bootstrap or --lan. To merge both networks, start the nodes \
             of one with --merge-into, as `gossip-cdn doctor` describes"
        ),
        Event::FloorLost => {
            tracing::warn!(
                "no surviving node had all records, so objects that were deleted may return after \
                 this recovery"
            )
        }
        Event::LogForked(fork) => tracing::error!(
            member = %fork.node,
            slot = fork.slot,
            ballot = fork.ballot.map(|ballot| format!("{} of {}", ballot.round, ballot.node)),
            "the message history has forked: a member's ordered messages differ from this node's; \
             run `gossip-cdn doctor` for advice"
        ),
        Event::Silent(member) => {
            tracing::info!(
                %member,
                "no heartbeat from a member for half a second; checking whether it is down"
            )
        }
        Event::NotTaken(address, why) => tracing::warn!(
            address,
            "the node at this address rejects this node's requests: {why}"
        ),
        Event::EntranceSilent(address) => tracing::warn!(
            address,
            "cannot join yet: a member through which this node enters does not answer; if it is \
             behind NAT, run `gossip-cdn member introduce URL` there, with the URL of this node"
        ),
        Event::ForeignCaller(address) => tracing::error!(
            address,
            "this node has created a new network, but a member of another closed network expects \
             one of its nodes here; if this node has lost its data folder, run `gossip-cdn \
             doctor` for advice"
        ),
        Event::Expelled => {
            tracing::error!(
                "this node was expelled from its closed network: other nodes refuse its requests, \
                 and its data is no longer updated"
            );
        }
        Event::AddressTaken(member, found) => {
            tracing::warn!(
                %member,
                %found,
                "cannot reach a member: a different node now uses its address"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::ContentHash;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_kind_of_event_is_counted_by_itself_and_afresh_after_a_span() {
        let mut log = EventLog::new();
        let [first, second] = [Event::NoHolder(ContentHash([0; 32])), Event::Refuted(1)];
        let counts = [&first, &first, &second].map(|event| log.count(event));
        assert_eq!(counts, [1, 2, 1]);
        tokio::time::advance(SPAN).await;
        assert_eq!(log.count(&first), 1);
    }
}
