//! Read after write: a node shows a record to the members, and each answers when its readers see it.
//!
//! 1. Readers and lists see the store, so a member answers only when its store covers every version that it was shown.
//! 2. A node waits only for members that it trusts. Otherwise a guest could slow down all its writes.

use std::collections::BTreeMap;

use crate::io::{Outbox, Output};
use crate::model::calls::{ClientCall, PeerCall};
use crate::model::error::StoreFault;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::record::{Record, record_size};
use crate::model::time::{Instant, Now};
use crate::node::merging::Via;
use crate::node::{Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::BUSY;
use crate::sync::visibility::PATIENCE;
use crate::wire::{Answer, MAX_RECORDS, RECORDS_BUDGET, RecordEntry, Request, Show, Taken};

/// Most members to which a node shows a record.
const MAX_MEMBERS: usize = 32;
/// Most calls of others that wait here. Each member makes one at a time.
const MAX_CALLS: usize = 2 * MAX_MEMBERS;
/// Most of these calls from one node, or from all nodes of a guest.
const MAX_CALLS_OF_ONE: usize = 4;

/// A peer's call that waits for this node's disk.
#[derive(Debug)]
pub(super) struct Showing {
    call: PeerCall,
    account: NodeId,
    pub(super) until: Instant,
    /// The records that the store does not cover yet.
    lacking: BTreeMap<RecordKey, Record>,
}

impl<S: Store> Node<S> {
    pub(super) fn on_make_visible(&mut self, now: Now, call: ClientCall, blob: BlobId, out: &mut Outbox) {
        let others = self.membership.others().map(|(member, _)| member.id);
        let mut live = others.filter(|id| self.membership.is_live(*id) && self.membership.trusts(*id));
        let members: Vec<NodeId> = live.by_ref().take(MAX_MEMBERS).collect();
        self.visibility.wait(call, self.records.key(blob), &members, live.next().is_none(), now.instant, out);
        if self.leaving {
            self.visibility.on_deadline(Instant(u64::MAX), out);
        }
    }

    /// Calls the members for which clients wait.
    pub(super) fn show_records(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        self.end_showings(now.instant, out);
        for member in self.visibility.ready() {
            let (mut records, mut bytes) = (Vec::new(), 0);
            while records.len() < MAX_RECORDS
                && bytes < RECORDS_BUDGET
                && let Some(key) = self.visibility.take(member)
            {
                // The store has every write that was acknowledged, and none that must not leave yet.
                let Some(versions) = self.records.store().record(key)? else { continue };
                bytes += record_size(&versions);
                records.push(RecordEntry { id: key.blob, versions });
            }
            match self.membership.target(member) {
                Some(target) => self.call(target, Request::Show(Show { records }), Purpose::Show(member), out),
                None => self.visibility.on_ended(member, false, out),
            }
        }
        Ok(())
    }

    /// Ends the waits of clients and peers that are over by then.
    pub(super) fn end_showings(&mut self, now: Instant, out: &mut Outbox) {
        self.visibility.on_deadline(now, out);
        out.extend(self.showings.extract_if(.., |showing| showing.until <= now).map(|showing| Output::Answer(showing.call, Err(BUSY))));
    }

    pub(super) fn on_show(&mut self, now: Now, from: NodeId, call: PeerCall, show: Show, out: &mut Outbox) -> Result<(), StoreFault> {
        let lacking: BTreeMap<_, _> = show.records.iter().map(|entry| (self.records.key(entry.id), entry.versions.clone())).collect();
        self.merge_records(now, from, show.records, Via::Shown, out)?;
        if self.renounced.is_some() {
            // The caller of this function refuses the call.
            return Ok(());
        }
        let account = self.membership.account(from);
        let is_full = self.showings.len() >= MAX_CALLS
            || self.showings.iter().filter(|showing| showing.account == account).count() >= MAX_CALLS_OF_ONE;
        if is_full || self.leaving || !self.records.has_room_on_disk(0) {
            out.push(Output::Answer(call, Err(BUSY)));
            return Ok(());
        }
        let keys: Vec<RecordKey> = lacking.keys().copied().collect();
        self.showings.push(Showing { call, account, until: now.instant + PATIENCE, lacking });
        self.answer_showings(&keys, out)
    }

    /// Looks these records up in the store, and answers the calls that lack nothing any more.
    pub(super) fn answer_showings(&mut self, keys: &[RecordKey], out: &mut Outbox) -> Result<(), StoreFault> {
        for showing in &mut self.showings {
            for key in keys {
                let Some(shown) = showing.lacking.get(key) else { continue };
                let stored = self.records.store().record(*key)?.unwrap_or_default();
                if shown.versions().iter().all(|version| stored.covers(version)) || is_planted(Bug::VisibleEarly) {
                    showing.lacking.remove(key);
                }
            }
        }
        let is_done = |showing: &mut Showing| showing.lacking.is_empty() && self.renounced.is_none();
        for showing in self.showings.extract_if(.., is_done).collect::<Vec<_>>() {
            out.push(Output::Answer(showing.call, Ok(self.envelope(Answer::Taken(Taken {})))));
        }
        Ok(())
    }
}
