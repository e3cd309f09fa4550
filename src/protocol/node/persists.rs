//! Requests persists, the atomic writes to the store, and does the work that had to wait until a
//! persist is durable.

use std::time::Duration;

use crate::calls::{ClientCall, PersistId};
use crate::io::{
    Event, ForgetError, Outbox, Output, Persist, RecordChange, Reply, WriteError, Written,
};
use crate::model::error::StoreError;
use crate::model::grant::ledger::LedgerError;
use crate::model::ids::ContentHash;
use crate::model::item::RecordKey;
use crate::model::member::Member;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Version;
use crate::node::Node;
use crate::store::Store;

/// What to do when a persist is durable.
#[derive(Debug, Default)]
pub(super) struct AfterPersist {
    /// The records that the persist changes.
    pub(super) keys: Vec<RecordKey>,
    /// The pushed blocks that the persist pins or keeps.
    pub(super) blocks: Vec<ContentHash>,
    /// The plain write that has changed all those records.
    pub(super) write: Option<PendingWrite>,
    /// The incarnation number that this node may announce from then on.
    pub(super) incarnation: Option<u64>,
    /// Whether that incarnation only announces other relays. Otherwise it refutes a claim.
    pub(super) is_for_relays: bool,
    /// Replies that would reveal what is being persisted.
    pub(super) replies: Vec<(ClientCall, Reply)>,
    /// The client that has forgotten or expelled a member, and the new claim about that member.
    pub(super) forgotten: Option<(ClientCall, Member)>,
    /// The client that has issued or revoked an access key.
    pub(super) granted: Option<ClientCall>,
}

impl AfterPersist {
    /// Replies with `error` to all clients that wait for this persist.
    pub(super) fn fail(self, error: &StoreError, out: &mut Outbox) {
        let write_failed = || Reply::Write(Err(WriteError::Store(error.clone())));
        if let Some(write) = self.write {
            out.push(Output::Reply(write.call, write_failed()));
        }
        for (call, _) in self.replies {
            out.push(Output::Reply(call, write_failed()));
        }
        if let Some((call, _)) = self.forgotten {
            let reply = Reply::Forget(Err(ForgetError::Store(error.clone())));
            out.push(Output::Reply(call, reply));
        }
        if let Some(call) = self.granted {
            let reply = Reply::Ledger(Err(LedgerError::Store(error.clone())));
            out.push(Output::Reply(call, reply));
        }
    }
}

/// A client's plain write that waits for the disk.
#[derive(Debug)]
pub(super) struct PendingWrite {
    pub(super) call: ClientCall,
    pub(super) written: Written,
    pub(super) copies: WantedCopies,
}

/// How many copies a write wants, and how long it waits for them.
#[derive(Debug, Clone, Copy)]
pub(super) struct WantedCopies {
    /// This node's copy counts too.
    pub(super) count: usize,
    pub(super) timeout: Duration,
}

/// A record before and after a change. An empty record is one that does not exist.
#[derive(Debug)]
pub(super) struct RecordUpdate {
    pub(super) key: RecordKey,
    pub(super) old: Record,
    pub(super) new: Record,
}

impl RecordUpdate {
    /// Returns the update that replaces all versions in `old` with the `version` of a plain write.
    pub(super) fn superseding(key: RecordKey, old: Record, version: Version) -> Self {
        let mut new = old.clone();
        let changed = new.insert(version);
        debug_assert!(
            changed && new.versions().len() == 1,
            "a write must supersede every version in the record"
        );
        Self { key, old, new }
    }
}

impl<S: Store> Node<S> {
    /// Numbers a persist and outputs it. `after` says what to do when it is durable.
    pub(super) fn persist(
        &mut self,
        mut persist: Persist,
        after: AfterPersist,
        out: &mut Outbox,
    ) -> PersistId {
        let persist_id = PersistId(self.ids.next());
        persist.id = persist_id;
        self.pending_persists.insert(persist_id, after);
        out.push(Output::Persist(persist));
        persist_id
    }

    /// Reports the new states of the `changed` members as events, and persists those members.
    ///
    /// `refutation` is a higher incarnation number with which this node refutes a claim about
    /// itself. It goes into the same persist, unless the node is leaving.
    pub(super) fn persist_members(
        &mut self,
        mut changed: Vec<Member>,
        refutation: Option<u64>,
        out: &mut Outbox,
    ) {
        if self.has_renounced_key() {
            return;
        }
        for member in &changed {
            out.push(Output::Event(Event::MemberChanged(member.id, member.state)));
        }

        // In an open network, anybody can invent members, so only those that have answered are
        // stored. A member with a proof of its admission cannot be invented, and must not be lost.
        changed.retain(|member| self.membership.has_met(member.id) || member.proof.is_some());
        let incarnation = if self.leaving { None } else { refutation };
        if changed.is_empty() && incarnation.is_none() {
            return;
        }

        if incarnation.is_some() {
            // As in Lifeguard, having to refute a claim suggests that this node itself is slow.
            self.membership.health.on_strain();
        }
        let persist = Persist {
            members: changed,
            incarnation,
            ..Persist::default()
        };
        let after = AfterPersist {
            incarnation,
            ..AfterPersist::default()
        };
        self.persist(persist, after, out);
    }

    /// Applies updates that do not come from the log to the records in memory. Returns the persist
    /// that makes them durable together, which the caller must output.
    pub(super) fn change_records(
        &mut self,
        updates: Vec<RecordUpdate>,
        mut after: AfterPersist,
    ) -> Persist {
        let persist_id = PersistId(self.ids.next());
        let mut persist = Persist {
            id: persist_id,
            records: Vec::with_capacity(updates.len()),
            ..Persist::default()
        };
        // A version that this node has written must not reach other nodes before it is durable.
        let is_own_write = after.write.is_some();

        for RecordUpdate { key, old, new } in updates {
            self.writes
                .on_change_outside_log(&self.records, key.blob, &old, &new);
            self.writes
                .on_record_changed(&self.log, key.blob, &old, &new, &mut persist);
            self.placement.on_record_changed(persist_id, key, &old);
            let state = self
                .records
                .put(key, &old, new.clone(), persist_id, is_own_write);
            after.keys.push(key);
            persist.records.push(RecordChange {
                key,
                record: new,
                state,
            });
        }
        self.pending_persists.insert(persist_id, after);
        persist
    }

    /// Handles the result of a persist. On success, informs the state machines, and sends the
    /// replies and rumors that had to wait for the disk. On failure, returns the error, which stops
    /// the core.
    pub(super) fn on_persisted(
        &mut self,
        now: Now,
        persist_id: PersistId,
        result: Result<(), StoreError>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Some(after) = self.pending_persists.remove(&persist_id) else {
            return Ok(());
        };
        if let Err(error) = result {
            after.fail(&error, out);
            self.placement.on_persist_failed(persist_id, out);
            return Err(error);
        }

        self.records.on_persisted(persist_id, &after.keys);
        self.unlist_stored_restrictions(&after.keys)?;
        self.on_log_persisted(now, persist_id, out)?;
        self.writes.on_persisted(persist_id);
        self.answer_visibility_waits(&after.keys, out)?;

        for (call, reply) in after.replies {
            out.push(Output::Reply(call, reply));
        }
        if let Some((call, member)) = after.forgotten {
            out.push(Output::Reply(call, Reply::Forget(Ok(member))));
        }
        if let Some(call) = after.granted {
            out.push(Output::Reply(call, Reply::Ledger(Ok(()))));
        }

        self.with_placement(now, out, |placement, cx| {
            placement.on_persisted(cx, persist_id, &after.keys)
        })?;
        self.on_pushes_durable(now, &after.blocks, out)?;
        self.owed.reconsider(after.keys.iter().copied());

        if let Some(incarnation) = after.incarnation {
            self.membership.raise(incarnation);
            self.sign_claim(out);
            if !after.is_for_relays {
                self.counters.refutations += 1;
                out.push(Output::Event(Event::Refuted(incarnation)));
            }
            self.sync
                .rumors()
                .spread_member(self.membership.me().id, None);
        }
        if let Some(write) = after.write {
            self.with_sync(now, out, |sync, cx| {
                for key in &after.keys {
                    sync.push_fresh(cx, *key, &[]);
                }
            });
            self.acknowledge(now, write.call, write.written, write.copies, out);
        }
        Ok(())
    }

    /// Replies to the client of a write that is durable on this node. If the client wants further
    /// copies, the reply waits for them, unless this core is about to stop.
    pub(super) fn acknowledge(
        &mut self,
        now: Now,
        call: ClientCall,
        written: Written,
        copies: WantedCopies,
        out: &mut Outbox,
    ) {
        if copies.count <= 1 || self.is_stopping() || self.has_renounced_key() {
            out.push(Output::Reply(call, Reply::Write(Ok(written))));
            return;
        }
        let key = self.records.key(written.blob);
        let deadline = now.instant + copies.timeout;
        self.copies
            .wait(call, written, key, copies.count, now.instant, deadline);
    }
}
