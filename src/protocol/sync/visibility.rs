//! Read-after-write consistency (proposal 0030). After a write, the node pushes the new record to
//! the live members, and the client waits until they can serve it. This module tracks which clients
//! are waiting for which members, and which calls of members are waiting for this node's disk.
//!
//! 1. At most one call to each member is in flight. The records of clients that arrive during that
//!    call are batched into the next call.
//! 2. A client waits for at most [`VISIBILITY_TIMEOUT`], and does not wait for a member whose call
//!    has failed, or that is unresponsive ([`crate::membership::pings`]).
//! 3. Reads and listings see only what is committed to the store. So a member answers only when its
//!    store has every pushed version, or a version that supersedes it.
//! 4. A node waits only for members that it trusts, which are the nodes of its own owner and of the
//!    network's founder. Otherwise another owner could slow down all writes at this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::reconciliation::BUSY;
use super::{Context, Effect, RecordSync, SyncPurpose};
use crate::calls::{ClientCall, PeerCall};
use crate::io::{Outbox, Output, Reply};
use crate::membership::Membership;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::record::{Record, record_size};
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{MAX_RECORDS, RECORDS_BUDGET, RecordEntry, Request, Show};

/// How long a client waits at most.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of members to which a node pushes a record for a waiting client.
const MAX_MEMBERS: usize = 32;
/// The maximum number of peers' calls that wait here. Each member makes one at a time.
const MAX_CALLS: usize = 2 * MAX_MEMBERS;
/// The maximum number of waiting calls from one node, or from all nodes of a guest.
const MAX_CALLS_PER_ACCOUNT: usize = 4;
/// The maximum number of waiting clients: eight requests that delete a thousand keys each.
const MAX_WAITING: usize = 8192;

/// A client that waits until other members can serve a record.
#[derive(Debug)]
struct Wait {
    call: ClientCall,
    key: RecordKey,
    until: Instant,
    /// How many members have not answered yet.
    unanswered: usize,
    /// False once a member has been left out, or its call has failed.
    is_visible_everywhere: bool,
}

/// The waits that concern one member, by their numbers.
#[derive(Debug, Default)]
struct PeerQueue {
    /// The waits whose records have yet to be sent.
    queued: BTreeSet<u64>,
    /// The waits whose records are in the call that is in flight.
    sent: Vec<u64>,
}

/// A peer's call that waits for this node's disk.
#[derive(Debug)]
struct WaitingCall {
    call: PeerCall,
    account: NodeId,
    until: Instant,
    /// The records that the store does not cover yet.
    lacking: BTreeMap<RecordKey, Record>,
}

/// The clients and the peers that wait.
#[derive(Debug, Default)]
pub(super) struct Visibility {
    /// Numbered in the order of their arrival, which is also the order of their timeouts.
    waits: BTreeMap<u64, Wait>,
    queues: BTreeMap<NodeId, PeerQueue>,
    /// The number of the latest wait.
    last_number: u64,
    /// At most [`MAX_CALLS`], the oldest first.
    calls: Vec<WaitingCall>,
}

impl Visibility {
    /// Registers a wait, and queues its record for each of `members`.
    fn add_wait(&mut self, wait: Wait, members: &[NodeId]) {
        self.last_number += 1;
        self.waits.insert(self.last_number, wait);
        for member in members {
            let queue = self.queues.entry(*member).or_default();
            queue.queued.insert(self.last_number);
        }
    }

    /// Drops the empty queues, and returns the members that have queued records and no call in
    /// flight.
    fn ready(&mut self) -> Vec<NodeId> {
        self.queues
            .retain(|_, queue| !queue.queued.is_empty() || !queue.sent.is_empty());
        self.queues
            .iter()
            .filter(|(_, queue)| queue.sent.is_empty())
            .map(|(member, _)| *member)
            .collect()
    }

    /// Marks the next wait in a member's queue as sent, and returns the key of its record.
    fn take_key(&mut self, member: NodeId) -> Option<RecordKey> {
        let queue = self.queues.get_mut(&member)?;
        let number = queue.queued.pop_first()?;
        queue.sent.push(number);
        self.waits.get(&number).map(|wait| wait.key)
    }

    /// Takes the records for the next call from a member's queue, until the message is full.
    fn take_records(
        &mut self,
        member: NodeId,
        store: &impl Store,
    ) -> Result<Vec<RecordEntry>, StoreError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while records.len() < MAX_RECORDS
            && bytes < RECORDS_BUDGET
            && let Some(key) = self.take_key(member)
        {
            // Unlike the overlay, the store has only durable writes, and those include every write
            // that was acknowledged.
            if let Some(versions) = store.record(key)? {
                bytes += record_size(&versions);
                records.push(RecordEntry {
                    id: key.blob,
                    versions,
                });
            }
        }
        Ok(records)
    }

    /// Returns when the first wait of a client or a peer times out.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let first_client = self.waits.values().next().map(|wait| wait.until);
        let first_peer = self.calls.first().map(|call| call.until);
        let timeouts = [first_client, first_peer];
        timeouts.into_iter().flatten().min()
    }
}

impl RecordSync {
    /// Lets a client wait until the live, trusted members can serve a record. The reply says
    /// whether all of them can. It comes at once if there is no member to wait for, or too many
    /// clients wait.
    pub(crate) fn on_make_visible(
        &mut self,
        members: &mut Membership,
        call: ClientCall,
        key: RecordKey,
        now: Instant,
        out: &mut Outbox,
    ) {
        let live: Vec<NodeId> = members
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| members.is_live(*id) && members.trusts(*id))
            .collect();
        let awaited: Vec<NodeId> = live
            .iter()
            .copied()
            .filter(|id| !members.is_unresponsive(*id))
            .take(MAX_MEMBERS)
            .collect();
        for id in &awaited {
            members.watch(*id, now);
        }

        if awaited.is_empty() || self.visibility.waits.len() >= MAX_WAITING {
            // Without waiting, the record is visible everywhere only if this node is alone.
            out.push(Output::Reply(call, Reply::Visible(live.is_empty())));
            return;
        }
        let wait = Wait {
            call,
            key,
            until: now + VISIBILITY_TIMEOUT,
            unanswered: awaited.len(),
            is_visible_everywhere: awaited.len() == live.len(),
        };
        self.visibility.add_wait(wait, &awaited);
    }

    /// Pushes the records for which clients wait to each member that has no such call in flight.
    pub(crate) fn push_records(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        for member in self.visibility.ready() {
            let records = self.visibility.take_records(member, cx.records.store())?;
            let Some(target) = cx.members.target(member) else {
                self.on_push_ended(cx, member, false);
                continue;
            };
            let request = Request::Show(Show { records });
            cx.effects
                .push(Effect::Call(target, request, member, SyncPurpose::Show));
        }
        Ok(())
    }

    /// Records the end of a push to a member, and replies to the clients that were waiting only for
    /// that member. `has_succeeded` means that the member can now serve the pushed records.
    pub(crate) fn on_push_ended(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        member: NodeId,
        has_succeeded: bool,
    ) {
        let Visibility { waits, queues, .. } = &mut self.visibility;
        let Some(queue) = queues.get_mut(&member) else {
            return;
        };
        for number in std::mem::take(&mut queue.sent) {
            // The wait may have timed out meanwhile.
            let Some(wait) = waits.get_mut(&number) else {
                continue;
            };
            wait.unanswered -= 1;
            if !has_succeeded {
                wait.is_visible_everywhere = false;
            }
            if wait.unanswered == 0 {
                let reply = Reply::Visible(wait.is_visible_everywhere);
                cx.effects
                    .push(Effect::Output(Output::Reply(wait.call, reply)));
                waits.remove(&number);
            }
        }
    }

    /// Replies to the clients whose wait has timed out by `now` that their record is not visible
    /// everywhere.
    pub(crate) fn end_client_waits(&mut self, now: Instant, out: &mut Outbox) {
        let Visibility { waits, queues, .. } = &mut self.visibility;
        while let Some(oldest) = waits.first_entry()
            && oldest.get().until <= now
        {
            let (number, wait) = oldest.remove_entry();
            for queue in queues.values_mut() {
                queue.queued.remove(&number);
            }
            out.push(Output::Reply(wait.call, Reply::Visible(false)));
        }
    }

    /// Answers the clients and the peers whose wait has timed out by `now`. The peers are refused
    /// as busy.
    pub(crate) fn end_waits(&mut self, now: Instant, out: &mut Outbox) {
        self.end_client_waits(now, out);
        let calls = &mut self.visibility.calls;
        let timed_out = calls.extract_if(.., |waiting| waiting.until <= now);
        out.extend(timed_out.map(|waiting| Output::Answer(waiting.call, Err(BUSY))));
    }

    /// Lets a peer's call wait until the store covers the records that it has pushed. Returns
    /// `false` if too many calls are waiting, in total or from the peer's account.
    pub(crate) fn await_pushed(
        &mut self,
        call: PeerCall,
        account: NodeId,
        lacking: BTreeMap<RecordKey, Record>,
        now: Instant,
    ) -> bool {
        let calls = &mut self.visibility.calls;
        let calls_of_account = calls
            .iter()
            .filter(|waiting| waiting.account == account)
            .count();
        if calls.len() >= MAX_CALLS || calls_of_account >= MAX_CALLS_PER_ACCOUNT {
            return false;
        }
        calls.push(WaitingCall {
            call,
            account,
            until: now + VISIBILITY_TIMEOUT,
            lacking,
        });
        true
    }

    /// Looks up `keys` in the store. A peer's call stops waiting for a record once the store covers
    /// all versions that the peer has pushed.
    pub(crate) fn check_pushed(
        &mut self,
        store: &impl Store,
        keys: &[RecordKey],
    ) -> Result<(), StoreError> {
        for waiting in &mut self.visibility.calls {
            for key in keys {
                let Some(pushed) = waiting.lacking.get(key) else {
                    continue;
                };
                let stored = store.record(*key)?.unwrap_or_default();
                let is_covered = pushed
                    .versions()
                    .iter()
                    .all(|version| stored.covers(version));
                if is_covered || is_planted(Bug::VisibleEarly) {
                    waiting.lacking.remove(key);
                }
            }
        }
        Ok(())
    }

    /// Removes and returns the peers' calls whose records are all in the store. The caller must
    /// answer them.
    pub(crate) fn take_covered_calls(&mut self) -> Vec<PeerCall> {
        self.visibility
            .calls
            .extract_if(.., |waiting| waiting.lacking.is_empty())
            .map(|waiting| waiting.call)
            .collect()
    }
}
