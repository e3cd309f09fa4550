//! Read-after-write consistency (proposal 0030). After a write, the node pushes the new record to the live members, and
//! the client waits until they can serve it. This module tracks which clients are waiting for which members.
//!
//! 1. At most one call to each member is in flight. The records of clients that arrive during that call are batched
//!    into the next call.
//! 2. A client waits for at most [`VISIBILITY_TIMEOUT`], and does not wait for a member whose call has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::calls::ClientCall;
use crate::io::{Outbox, Output, Reply};
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::time::Instant;

/// How long a client waits at most.
pub(crate) const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);
/// Most clients that wait: eight requests that delete a thousand keys each.
const MAX_WAITING: usize = 8192;

#[derive(Debug)]
struct Wait {
    call: ClientCall,
    key: RecordKey,
    until: Instant,
    /// How many members have not answered yet.
    open: usize,
    /// Whether all the others serve the record.
    is_served: bool,
}

/// The numbers of the waits that concern one member.
#[derive(Debug, Default)]
struct PeerQueue {
    queued: BTreeSet<u64>,
    sent: Vec<u64>,
}

/// The clients that wait.
#[derive(Debug, Default)]
pub(crate) struct Visibility {
    /// Numbered in the order in which they came, and so in which they end.
    waits: BTreeMap<u64, Wait>,
    lines: BTreeMap<NodeId, PeerQueue>,
    last: u64,
}

impl Visibility {
    /// A client waits until these members serve a record. `are_all` says whether no member is left out.
    pub(crate) fn wait(&mut self, call: ClientCall, key: RecordKey, members: &[NodeId], are_all: bool, now: Instant, out: &mut Outbox) {
        if members.is_empty() || self.waits.len() >= MAX_WAITING {
            return out.push(Output::Reply(call, Reply::Visible(members.is_empty())));
        }
        self.last += 1;
        self.waits.insert(self.last, Wait { call, key, until: now + VISIBILITY_TIMEOUT, open: members.len(), is_served: are_all });
        for member in members {
            self.lines.entry(*member).or_default().queued.insert(self.last);
        }
    }

    /// The members to call now.
    pub(crate) fn ready(&mut self) -> Vec<NodeId> {
        self.lines.retain(|_, line| !line.queued.is_empty() || !line.sent.is_empty());
        self.lines.iter().filter(|(_, line)| line.sent.is_empty()).map(|(member, _)| *member).collect()
    }

    /// Takes the next record for the call to a member.
    pub(crate) fn take(&mut self, member: NodeId) -> Option<RecordKey> {
        let line = self.lines.get_mut(&member)?;
        let number = line.queued.pop_first()?;
        line.sent.push(number);
        self.waits.get(&number).map(|wait| wait.key)
    }

    /// The call to a member has ended.
    pub(crate) fn on_ended(&mut self, member: NodeId, serves: bool, out: &mut Outbox) {
        for number in self.lines.get_mut(&member).map(|line| std::mem::take(&mut line.sent)).unwrap_or_default() {
            let Some(wait) = self.waits.get_mut(&number) else { continue };
            wait.open -= 1;
            wait.is_served &= serves;
            if wait.open == 0 {
                out.push(Output::Reply(wait.call, Reply::Visible(wait.is_served)));
                self.waits.remove(&number);
            }
        }
    }

    /// Answers the clients whose timeout has ended.
    pub(crate) fn on_deadline(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(first) = self.waits.first_entry().filter(|first| first.get().until <= now) {
            let (number, wait) = first.remove_entry();
            self.lines.values_mut().for_each(|line| _ = line.queued.remove(&number));
            out.push(Output::Reply(wait.call, Reply::Visible(false)));
        }
    }

    /// When to call [`Self::on_deadline`].
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.waits.values().next().map(|wait| wait.until)
    }
}
