//! Dispatches the commands of clients, and performs plain writes, which the log does not order.
//!
//! A client receives the reply to a write only after the new version is durable on this node.

use rand::Rng;

use crate::calls::ClientCall;
use crate::io::{
    CallError, Command, ConfirmTimeError, ForgetError, Input, NoHolder, Outbox, Output,
    RecoverError, Reply, Status, Unavailable, Write, WriteError, Written,
};
use crate::model::admission::NotAdmitted;
use crate::model::condition::Change;
use crate::model::error::{Rejection, StoreError};
use crate::model::grant::ledger::LedgerError;
use crate::model::ids::BlobId;
use crate::model::item::RecordKey;
use crate::model::layout::{Contribution, LayoutError, NoPlace};
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::vector_clock::VectorClock;
use crate::model::version::{Content, Version};
use crate::node::persists::{PendingWrite, WantedCopies};
use crate::node::writes::WritePath;
use crate::node::{AfterPersist, END_OF_TIME, Node, RecordUpdate, StopReason};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::write::{new_content, new_version};

impl<S: Store> Node<S> {
    /// Passes a client's command to its handler.
    pub(super) fn on_command(
        &mut self,
        now: Now,
        call: ClientCall,
        command: Command,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        match command {
            Command::Write(write) => self.on_write(now, call, write, out)?,
            Command::Barrier(barrier) => self.on_barrier(now, call, barrier, out),
            Command::Recover => self.on_recover(now, call, out),
            Command::MakeVisible(blob) => self.on_make_visible(now, call, blob, out),
            Command::Replicate(ack) => {
                let is_stopping = self.is_stopping();
                self.with_placement(now, out, |placement, cx| {
                    placement.on_replicate(cx, call, ack, is_stopping)
                })?;
            }
            Command::Want(missing) => self.on_want(now, call, missing, out)?,
            Command::Reconsider(hash) => {
                self.placement.reconsider(hash, now.instant);
                out.push(Output::Reply(call, Reply::Reconsidering));
            }
            Command::Holders(blob) => self.on_holders(call, blob, out)?,
            Command::Count(..) if self.leaving => out.push(Output::Reply(call, Reply::Count(None))),
            Command::Count(blocks, counting) => self.with_placement(now, out, |placement, cx| {
                placement.begin_count(cx, Some(call), blocks, counting)
            }),
            Command::Layout(change) => self.with_placement(now, out, |placement, cx| {
                placement.on_layout_change(cx, call, change)
            }),
            Command::Introduce(address) => self.on_introduce(call, address, out),
            Command::Meet(claim) => self.on_meet(now, call, *claim, out),
            Command::Ledger(change) => self.on_ledger_change(now, call, change, out),
            Command::Say(say) => self.on_say(now, call, say, out),
            Command::AdoptLog(id) => self.on_adopt(now, call, id, out),
            Command::Forget(id) => self.on_forget(now, call, id, out),
            Command::Expel(id, expulsion, majority) => {
                self.on_expel(now, call, id, expulsion, majority, out)
            }
            Command::ConfirmTime(time) => self.on_confirm_time(call, time, out),
            Command::Conclude => self.on_conclude(now, call, out),
            Command::Leave => self.on_leave(call, out),
        }
        Ok(())
    }

    /// Returns why the network has no room for a write, or `None` if it has room.
    fn lack_of_place_for(&self, write: &Write) -> Option<NoPlace> {
        let Change::Put(payload) = &write.change else {
            return None;
        };
        // `sources` are the records whose blocks the write reuses. Without any, it needs new space.
        let Some(source) = write.sources.first() else {
            return self.lack_of_place(payload.size);
        };

        // The write needs no new space, so only a guest's quota can forbid it. A hidden source is a
        // part of an upload, which has already counted against that quota.
        if source.is_hidden() {
            return None;
        }
        self.contribution(self.membership.me().owner(), payload.size)
            .filter(Contribution::is_overdrawn)
            .map(NoPlace::BeyondShare)
    }

    /// Begins a client's write. The client gets its reply when the write is refused or durable.
    fn on_write(
        &mut self,
        now: Now,
        call: ClientCall,
        mut write: Write,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let Some(reason) = self.lack_of_place_for(&write) {
            let reply = Reply::Write(Err(WriteError::NoPlace(reason)));
            out.push(Output::Reply(call, reply));
            return Ok(());
        }
        // A client cannot wait for more copies than the network keeps.
        if let Some(replicas) = self.placement.copies() {
            write.copies = write.copies.min(replicas);
        }

        let key = write.blob.map(|blob| self.records.key(blob));
        if let Err(error) = self.route_write(now, call, write, out)? {
            self.refuse_write(call, key, error, out);
        }
        Ok(())
    }

    /// Submits a write to the log if it must be ordered, and otherwise performs it on this node
    /// alone (a *plain* write). The inner error is for the client.
    fn route_write(
        &mut self,
        now: Now,
        call: ClientCall,
        write: Write,
        out: &mut Outbox,
    ) -> Result<Result<(), WriteError>, StoreError> {
        let cannot_wait_for_copies = write.copies > 1 && self.copies.is_full();
        if self.records.room() == 0 || cannot_wait_for_copies {
            return Ok(Err(WriteError::Busy));
        }
        let blob = write.blob.unwrap_or_else(|| self.new_blob_id());
        if !self.may_write(blob) {
            return Ok(Err(WriteError::OtherOwner));
        }

        let path = if write.blob.is_some() {
            self.path_of(blob, &write)?
        } else {
            // No other node can write a new GUID, so this node can judge the condition alone.
            WritePath::Plain
        };
        // Only the pins of an ordered write store a staged block.
        let gets_pins = matches!(path, WritePath::Ordered { .. }) && write.sources.is_empty();
        if write.is_staged
            && !gets_pins
            && let Change::Put(payload) = &write.change
            && let Some(block) = payload.only_block()
        {
            return Ok(Err(WriteError::NotHere(block.hash)));
        }
        match path {
            WritePath::Plain => self.perform_plain_write(now, call, blob, &write, out),
            // The write reuses parts that were uploaded without the log. The leader cannot tell
            // whether they will still exist when it decides.
            WritePath::Ordered { .. } if write.takes_over_plain_parts(blob) => {
                Ok(Err(Rejection::SourceGone.into()))
            }
            WritePath::Ordered { settings } => self.with_writes(now, out, |writes, cx| {
                writes.on_write(cx, call, blob, settings, write)
            }),
        }
    }

    /// Performs a plain write, which is one that the log does not order: checks it against this
    /// node's records alone, and persists its new version. If the write completes a multipart
    /// upload, the same persist closes that upload. The inner error is for the client.
    fn perform_plain_write(
        &mut self,
        now: Now,
        call: ClientCall,
        blob: BlobId,
        write: &Write,
        out: &mut Outbox,
    ) -> Result<Result<(), WriteError>, StoreError> {
        // The only blocks that a plain write may reuse are those of parts that were also written
        // without the log.
        if !write
            .sources
            .iter()
            .all(|source| source.is_of_plain_upload())
        {
            return Ok(Err(Rejection::SourceGone.into()));
        }
        let key = self.records.key(blob);
        let old = self.records.record(key)?;
        if let Some(owner) = blob.owner()
            && let Some(bucket) = write.condition.empty_bucket()
            && self.records.store().has_objects(owner, bucket)?
        {
            return Ok(Err(Rejection::BucketNotEmpty.into()));
        }

        let content = match new_content(&self.records, key, write, &old)? {
            Ok(content) => content,
            Err(error) => return Ok(Err(error)),
        };
        let version = match self.make_plain_version(now, blob, write, &old, content) {
            Ok(version) => version,
            Err(error) => return Ok(Err(error)),
        };

        let written = Written {
            blob,
            version: version.id(),
            payload: version.content.payload().cloned(),
            replaced: old.is_live(),
            is_repeat: false,
            copies: 1,
        };
        let mut updates = vec![RecordUpdate::superseding(key, old, version)];
        if let Some(payload) = &written.payload
            && let Some(upload) = payload.completed_upload(blob, &write.sources)
            && !is_planted(Bug::PlainUploadLeftOpen)
        {
            match self.close_plain_upload(now, upload)? {
                Ok(update) => updates.push(update),
                Err(error) => return Ok(Err(error)),
            }
        }
        if self.records.room() < updates.len() {
            return Ok(Err(WriteError::Busy));
        }
        self.counters.writes += 1;
        if let Some(payload) = &written.payload {
            self.push_plain_block(now, blob, payload, out)?;
        }

        let copies = WantedCopies {
            count: write.copies,
            timeout: write.timeout,
        };
        let after = AfterPersist {
            write: Some(PendingWrite {
                call,
                written,
                copies,
            }),
            ..AfterPersist::default()
        };
        let persist = self.change_records(updates, after);
        out.push(Output::Persist(persist));
        Ok(Ok(()))
    }

    /// Returns the update that closes a plain multipart upload, with a tombstone for its record
    /// `blob`. The inner error is for the client, whose upload may already be closed.
    fn close_plain_upload(
        &mut self,
        now: Now,
        blob: BlobId,
    ) -> Result<Result<RecordUpdate, WriteError>, StoreError> {
        let key = self.records.key(blob);
        let old = self.records.record(key)?;
        if !old.is_live() {
            return Ok(Err(Rejection::SourceGone.into()));
        }
        let delete = Write::new(Some(blob), Change::Delete);
        let tombstone = self.make_plain_version(now, blob, &delete, &old, Content::Tombstone);
        Ok(tombstone.map(|tombstone| RecordUpdate::superseding(key, old, tombstone)))
    }

    /// Checks the preconditions of a plain write (one that the log does not order) against the
    /// `old` record, and makes the version that supersedes that record.
    fn make_plain_version(
        &mut self,
        now: Now,
        blob: BlobId,
        write: &Write,
        old: &Record,
        content: Content,
    ) -> Result<Version, WriteError> {
        write.condition.judge(blob, old, &content)?;

        // Garbage collection may have removed a tombstone of this key here. Other nodes may still
        // have that tombstone, and it would win unless the new version covers it.
        let may_have_had_tombstone = blob.is_of_key() && old.winner().is_none();
        let removed_writes = if may_have_had_tombstone {
            self.seen_below_floors()
        } else {
            VectorClock::default()
        };
        let me = self.id();
        let time = self.clocks.time();
        let mut version = new_version(
            &mut self.clock,
            now,
            time,
            content,
            old,
            &removed_writes,
            me,
        )?;

        if let Change::Restore(source_id) = write.change {
            // The extra fields, which later releases may add, are restored with the content. Only
            // the date stays that of the new version.
            let date = version.date();
            version.more = old
                .version(source_id)
                .map(|source| source.more.clone())
                .unwrap_or_default();
            version.set_date(date);
        }
        version.heir.clone_from(&write.heir);
        if let Some(credentials) = &self.credentials {
            credentials.sign_version(blob, &mut version);
        }
        Ok(version)
    }

    /// Replies to a write with an error.
    ///
    /// The error reveals the state of the record. So if this node has written a version of the
    /// record that is not durable yet, the reply waits for the persist of that version.
    fn refuse_write(
        &mut self,
        call: ClientCall,
        key: Option<RecordKey>,
        error: WriteError,
        out: &mut Outbox,
    ) {
        let reply = Reply::Write(Err(error));
        if let Some(key) = key
            && let Some(persist_id) = self.records.own_change(key)
            && let Some(after) = self.pending_persists.get_mut(&persist_id)
        {
            after.replies.push((call, reply));
        } else {
            out.push(Output::Reply(call, reply));
        }
    }

    /// Draws a random GUID that names this node's owner.
    fn new_blob_id(&mut self) -> BlobId {
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        BlobId::random(self.membership.me().owner(), bytes)
    }

    /// Begins a graceful shutdown: stops making clients wait for other nodes, and gives up this
    /// node's vote if that helps the other voters.
    fn on_conclude(&mut self, now: Now, call: ClientCall, out: &mut Outbox) {
        self.concluding = true;

        // Pending expulsions are decided now, even if their members still vote.
        for pending in &mut self.expelling {
            pending.deadline = now.instant;
        }
        self.complete_expulsions(now, out);

        self.end_copy_waits(END_OF_TIME, out);
        self.placement.fail_second_copies(out);
        self.log_clients.end_delivery_waits(out);
        self.writes.conclude(now.instant);
        self.retire(now, call);
    }

    /// Refuses a client's command or a peer's request because this core has stopped, or is about
    /// to. Ignores all other inputs.
    pub(super) fn refuse_input(&self, reason: StopReason<'_>, input: Input, out: &mut Outbox) {
        match input {
            Input::Command(call, command) => {
                out.push(Output::Reply(call, reply_when_stopped(&command, reason)))
            }
            Input::Request(call, _) => self.refuse_as_stopped(call, out),
            Input::Tick
            | Input::Answered(..)
            | Input::Joined(..)
            | Input::Persisted(..)
            | Input::Fetched(..)
            | Input::Inspected(..)
            | Input::Scanned(..)
            | Input::Datagram(_) => {}
        }
    }

    /// Returns the status of this node. It can be read even after the core has stopped.
    pub fn status(&self, now: Now) -> Result<Status, StoreError> {
        Ok(Status {
            id: self.id(),
            cluster: self.cluster.clone(),
            incarnation: self.membership.me().incarnation,
            root: self.records.summary().root(),
            block_bytes: self.records.store().block_bytes()?,
            wanted: self.transfers.count(),
            live_members: self.membership.met_count() + 1,
            local_health: self.membership.timeout_multiplier(),
            refused: if self.expelled.is_some() {
                Some(NotAdmitted::Expelled.to_string())
            } else {
                self.refused.clone()
            },
            refusals: self
                .refusals
                .recent(now.instant)
                .map(|(address, reason)| (address.clone(), reason.clone()))
                .collect(),
            incompatible: self.incompatible_members().collect(),
            foreign_callers: self
                .foreign_callers
                .recent(now.instant)
                .map(|(address, ())| address.clone())
                .collect(),
            reachability: self.reachability(),
            blocked_callers: Vec::from_iter(self.callbacks.blocked(&self.membership)),
            uncallable: self.uncallable_addresses(now),
            bootstraps: self.contacts.registrations(),
            counters: self.counters,
            log: self.log_status(now),
            time: self.network_time(),
            wrong_clocks: self.wrong_clocks(),
            misbehaviour: self.misbehaviour.clone(),
        })
    }
}

/// Returns the reply that a stopped core gives to `command`.
fn reply_when_stopped(command: &Command, reason: StopReason<'_>) -> Reply {
    let error = reason.error;
    match command {
        Command::Write(_) => Reply::Write(Err(reason.write_error())),
        Command::Barrier(_) => Reply::Barrier(Err(Unavailable::Stopping)),
        Command::Recover => Reply::Recover(Err(RecoverError::Interrupted)),
        Command::MakeVisible(_) => Reply::Visible(false),
        Command::Replicate(..) => Reply::Replicated(None),
        Command::Want(_) => Reply::Want(Err(NoHolder)),
        Command::Reconsider(_) => Reply::Reconsidering,
        Command::Holders(_) => Reply::Holders(None),
        Command::Count(..) => Reply::Count(None),
        Command::Layout(_) => Reply::Layout(Err(LayoutError::Stopped)),
        Command::Ledger(_) => Reply::Ledger(Err(LedgerError::Store(error.clone()))),
        Command::Introduce(_) | Command::Meet(_) => {
            Reply::Introduce(Err(CallError::Refused(error.to_string())))
        }
        Command::Say(_) => Reply::Say(Err(reason.say_error())),
        Command::AdoptLog(_) => Reply::AdoptLog(Err(reason.adopt_error())),
        Command::Forget(_) | Command::Expel(..) => {
            Reply::Forget(Err(ForgetError::Store(error.clone())))
        }
        Command::ConfirmTime(_) => Reply::ConfirmTime(Err(ConfirmTimeError::Stopped)),
        Command::Conclude => Reply::Concluded,
        Command::Leave => Reply::Left,
    }
}
