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
/// Most members to which a node shows a record.
const MAX_MEMBERS: usize = 32;
/// Most calls of others that wait here. Each member makes one at a time.
const MAX_CALLS: usize = 2 * MAX_MEMBERS;
/// Most of these calls from one node, or from all nodes of a guest.
const MAX_CALLS_OF_ONE: usize = 4;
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
    /// Numbered in the order in which they came, and so in which they end.
    waits: BTreeMap<u64, Wait>,
    lines: BTreeMap<NodeId, PeerQueue>,
    last: u64,
    /// At most [`MAX_CALLS`], the oldest first.
    calls: Vec<WaitingCall>,
}

impl Visibility {
    /// A client waits until these members serve a record. `are_all` says whether no member is left
    /// out.
    fn wait(
        &mut self,
        call: ClientCall,
        key: RecordKey,
        members: &[NodeId],
        are_all: bool,
        now: Instant,
        out: &mut Outbox,
    ) {
        if members.is_empty() || self.waits.len() >= MAX_WAITING {
            return out.push(Output::Reply(
                call,
                Reply::Visible(members.is_empty() && are_all),
            ));
        }
        self.last += 1;
        self.waits.insert(
            self.last,
            Wait {
                call,
                key,
                until: now + VISIBILITY_TIMEOUT,
                open: members.len(),
                is_served: are_all,
            },
        );
        for member in members {
            self.lines
                .entry(*member)
                .or_default()
                .queued
                .insert(self.last);
        }
    }

    /// The members to call now.
    fn ready(&mut self) -> Vec<NodeId> {
        self.lines
            .retain(|_, line| !line.queued.is_empty() || !line.sent.is_empty());
        self.lines
            .iter()
            .filter(|(_, line)| line.sent.is_empty())
            .map(|(member, _)| *member)
            .collect()
    }

    /// Takes the next record for the call to a member.
    fn take(&mut self, member: NodeId) -> Option<RecordKey> {
        let line = self.lines.get_mut(&member)?;
        let number = line.queued.pop_first()?;
        line.sent.push(number);
        self.waits.get(&number).map(|wait| wait.key)
    }

    /// When the first wait times out.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let of_clients = self.waits.values().next().map(|wait| wait.until);
        of_clients
            .into_iter()
            .chain(self.calls.first().map(|call| call.until))
            .min()
    }
}

impl RecordSync {
    /// A client waits until the live members serve a record.
    pub(crate) fn on_make_visible(
        &mut self,
        members: &mut Membership,
        call: ClientCall,
        key: RecordKey,
        now: Instant,
        out: &mut Outbox,
    ) {
        let others = members.others().map(|(member, _)| member.id);
        let live: Vec<NodeId> = others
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
        self.visibility
            .wait(call, key, &awaited, awaited.len() == live.len(), now, out);
    }

    /// Calls the members for which clients wait.
    pub(crate) fn show_records(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        for member in self.visibility.ready() {
            let mut records = Vec::new();
            let mut bytes = 0;
            while records.len() < MAX_RECORDS
                && bytes < RECORDS_BUDGET
                && let Some(key) = self.visibility.take(member)
            {
                // The store has every write that was acknowledged, and none that must not leave
                // yet.
                let Some(versions) = cx.records.store().record(key)? else {
                    continue;
                };
                bytes += record_size(&versions);
                records.push(RecordEntry {
                    id: key.blob,
                    versions,
                });
            }
            match cx.members.target(member) {
                Some(target) => cx.effects.push(Effect::Call(
                    target,
                    Request::Show(Show { records }),
                    member,
                    SyncPurpose::Show,
                )),
                None => self.on_show_ended(cx, member, false),
            }
        }
        Ok(())
    }

    /// The call to a member has ended.
    pub(crate) fn on_show_ended(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        member: NodeId,
        serves: bool,
    ) {
        let Visibility { waits, lines, .. } = &mut self.visibility;
        for number in lines
            .get_mut(&member)
            .map(|line| std::mem::take(&mut line.sent))
            .unwrap_or_default()
        {
            let Some(wait) = waits.get_mut(&number) else {
                continue;
            };
            wait.open -= 1;
            wait.is_served &= serves;
            if wait.open == 0 {
                cx.effects.push(Effect::Output(Output::Reply(
                    wait.call,
                    Reply::Visible(wait.is_served),
                )));
                waits.remove(&number);
            }
        }
    }

    /// Answers the clients whose timeout has ended by then.
    pub(crate) fn end_client_waits(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(first) = self
            .visibility
            .waits
            .first_entry()
            .filter(|first| first.get().until <= now)
        {
            let (number, wait) = first.remove_entry();
            for line in self.visibility.lines.values_mut() {
                line.queued.remove(&number);
            }
            out.push(Output::Reply(wait.call, Reply::Visible(false)));
        }
    }

    /// Answers the clients and the peers whose timeout has ended by then.
    pub(crate) fn end_waits(&mut self, now: Instant, out: &mut Outbox) {
        self.end_client_waits(now, out);
        let ended = self
            .visibility
            .calls
            .extract_if(.., |waiting| waiting.until <= now);
        out.extend(ended.map(|waiting| Output::Answer(waiting.call, Err(BUSY))));
    }

    /// Lets a peer's call wait until the store covers these records. Returns false if too many
    /// calls wait.
    pub(crate) fn await_shown(
        &mut self,
        call: PeerCall,
        account: NodeId,
        lacking: BTreeMap<RecordKey, Record>,
        now: Instant,
    ) -> bool {
        let calls = &mut self.visibility.calls;
        let has_room = calls.len() < MAX_CALLS
            && calls
                .iter()
                .filter(|waiting| waiting.account == account)
                .count()
                < MAX_CALLS_OF_ONE;
        if has_room {
            calls.push(WaitingCall {
                call,
                account,
                until: now + VISIBILITY_TIMEOUT,
                lacking,
            });
        }
        has_room
    }

    /// Looks these records up in the store, for the calls that wait for them.
    pub(crate) fn check_shown(
        &mut self,
        store: &impl Store,
        keys: &[RecordKey],
    ) -> Result<(), StoreError> {
        for waiting in &mut self.visibility.calls {
            for key in keys {
                let Some(shown) = waiting.lacking.get(key) else {
                    continue;
                };
                let stored = store.record(*key)?.unwrap_or_default();
                if shown
                    .versions()
                    .iter()
                    .all(|version| stored.covers(version))
                    || is_planted(Bug::VisibleEarly)
                {
                    waiting.lacking.remove(key);
                }
            }
        }
        Ok(())
    }

    /// Takes the calls that lack nothing any more.
    pub(crate) fn take_covered_calls(&mut self) -> Vec<PeerCall> {
        self.visibility
            .calls
            .extract_if(.., |waiting| waiting.lacking.is_empty())
            .map(|waiting| waiting.call)
            .collect()
    }
}
