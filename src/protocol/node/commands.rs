//! Dispatches the commands of clients, and performs plain writes, which the log does not order.
//!
//! A client receives the reply to a write only after the new version is durable on this node.

use crate::calls::{ClientCall, PersistId};
use crate::io::{
    AdoptError, CallError, Command, ConfirmTimeError, ForgetError, Input, NoHolder, Outbox, Output,
    Persist, RecordChange, RecoverError, Refusal, Reply, SayError, Status, Unavailable, Write,
    WriteError, Written,
};
use crate::model::admission::NotAdmitted;
use crate::model::condition::{Change, Rejection};
use crate::model::error::StoreError;
use crate::model::grant::ledger::LedgerError;
use crate::model::ids::BlobId;
use crate::model::item::RecordKey;
use crate::model::layout::{Contribution, LayoutError, NoPlace};
use crate::model::record::Record;
use crate::model::time::{Instant, Now};
use crate::model::vector_clock::VectorClock;
use crate::model::version::Version;
use crate::node::{AfterPersist, Node, WantedCopies};
use crate::store::Store;
use crate::sync::write::{new_content, new_version};

impl<S: Store> Node<S> {
    pub(super) fn on_command(
        &mut self,
        now: Now,
        call: ClientCall,
        command: Command,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        match command {
            Command::Write(mut write) => {
                if let Some(why) = self.lack_of_place_for(&write) {
                    out.push(Output::Reply(
                        call,
                        Reply::Write(Err(WriteError::NoPlace(why))),
                    ));
                    return Ok(());
                }
                write.copies = write
                    .copies
                    .min(self.placement.copies().unwrap_or(usize::MAX));
                let key = write.blob.map(|blob| self.records.key(blob));
                if let Err(error) = self.on_write(now, call, write, out)? {
                    self.refuse_write(call, key, error, out);
                }
            }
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
            Command::Expel(id, expulsion) => self.on_expel(now, call, id, expulsion, out),
            Command::ConfirmTime(time) => self.on_confirm_time(call, time, out),
            Command::Conclude => self.on_conclude(now, call, out),
            Command::Leave => self.on_leave(call, out),
        }
        Ok(())
    }

    /// A write that takes over its blocks needs no room. It counts for a guest's share, unless its
    /// parts have.
    fn lack_of_place_for(&self, write: &Write) -> Option<NoPlace> {
        let Change::Put(payload) = &write.change else {
            return None;
        };
        match write.sources.first() {
            None => return self.lack_of_place(payload.size),
            Some(source) if source.is_hidden() => return None,
            Some(_) => {}
        }
        self.contribution(self.membership.me().owner(), payload.size)
            .filter(Contribution::is_overdrawn)
            .map(NoPlace::BeyondShare)
    }

    /// Makes a new version and asks for it to be persisted; the client gets its reply when the
    /// version is durable. The inner error is for the client.
    fn on_write(
        &mut self,
        now: Now,
        call: ClientCall,
        write: Write,
        out: &mut Outbox,
    ) -> Result<Result<(), WriteError>, StoreError> {
        if self.records.room() == 0 || write.copies > 1 && self.copies.is_full() {
            return Ok(Err(WriteError::Busy));
        }
        let blob = write.blob.unwrap_or_else(|| self.new_blob_id());
        if !self.may_write(blob) {
            return Ok(Err(WriteError::OtherOwner));
        }
        // No other node can write a new GUID, so this one can judge its condition alone.
        if write.blob.is_some()
            && let Some(bucket) = self.path_of(blob, &write)?
        {
            // The leader cannot tell whether plain parts will outlast its decision.
            if write.has_plain_sources() {
                return Ok(Err(Rejection::SourceGone.into()));
            }
            return self.with_writes(now, out, |writes, cx| {
                writes.on_write(cx, call, (blob, bucket), write)
            });
        }
        if !write
            .sources
            .iter()
            .all(|source| source.is_of_plain_upload())
        {
            return Ok(Err(Rejection::SourceGone.into()));
        }
        let key = self.records.key(blob);
        let before = self.records.record(key)?;
        let version = match self.plain_version(now, key, &write, &before)? {
            Ok(version) => version,
            Err(error) => return Ok(Err(error)),
        };
        let payload = version.content.payload().cloned();
        let replaced = before.is_live();
        let written = Written {
            blob,
            version: version.id(),
            payload,
            replaced,
            is_repeat: false,
            copies: 1,
        };
        let mut record = before.clone();
        let changed = record.insert(version);
        debug_assert!(
            changed && record.versions().len() == 1,
            "a write must supersede every version in the record"
        );
        self.counters.writes += 1;
        let write_after = Some((
            call,
            written,
            key,
            WantedCopies {
                wanted: write.copies,
                timeout: write.timeout,
            },
        ));
        self.persist_records(
            vec![(key, before, record)],
            true,
            AfterPersist {
                write: write_after,
                ..AfterPersist::default()
            },
            out,
        );
        Ok(Ok(()))
    }

    /// Judges a write by this node's record alone, and makes its version. The inner error is for
    /// the client.
    fn plain_version(
        &mut self,
        now: Now,
        key: RecordKey,
        write: &Write,
        before: &Record,
    ) -> Result<Result<Version, WriteError>, StoreError> {
        if let Some((owner, bucket)) = key.blob.owner().zip(write.condition.empty_bucket())
            && self.records.store().has_objects(owner, bucket)?
        {
            return Ok(Err(Rejection::BucketNotEmpty.into()));
        }
        let me = self.id();
        // Other nodes may still have a tombstone that is collected here, and it would win over a
        // concurrent write.
        let may_be_collected = key.blob.is_of_key() && before.winner().is_none();
        let collected = if may_be_collected {
            self.seen_below_floors()
        } else {
            VectorClock::default()
        };
        Ok(
            new_content(&self.records, key, write, before)?.and_then(|content| {
                write.condition.judge(key.blob, before, &content)?;
                let mut version = new_version(
                    &mut self.clock,
                    now,
                    self.clocks.time(),
                    content,
                    before,
                    &collected,
                    me,
                )?;
                if let Change::Restore(source) = write.change {
                    // The fields of later releases belong to the content.
                    let date = version.date();
                    version.more = before
                        .version(source)
                        .map(|source| source.more.clone())
                        .unwrap_or_default();
                    version.set_date(date);
                }
                version.heir.clone_from(&write.heir);
                self.credentials
                    .iter()
                    .for_each(|credentials| credentials.sign_version(key.blob, &mut version));
                Ok(version)
            }),
        )
    }

    /// Refuses a write. The refusal reveals the state of the record. If that state includes a
    /// change of this node's own that the disk does not have yet, the refusal waits for that
    /// persist.
    pub(super) fn refuse_write(
        &mut self,
        call: ClientCall,
        key: Option<RecordKey>,
        error: WriteError,
        out: &mut Outbox,
    ) {
        let reply = Reply::Write(Err(error));
        let change = key.and_then(|key| self.records.own_change(key));
        match change.and_then(|persist_id| self.pending_persists.get_mut(&persist_id)) {
            Some(after) => after.replies.push((call, reply)),
            None => out.push(Output::Reply(call, reply)),
        }
    }

    /// Changes records outside the log, in the overlay, and asks for them to be persisted together.
    pub(super) fn persist_records(
        &mut self,
        changes: Vec<(RecordKey, Record, Record)>,
        own: bool,
        after: AfterPersist,
        out: &mut Outbox,
    ) {
        let persist = self.change_records(changes, own, after);
        out.push(Output::Persist(persist));
    }

    /// The same, but the caller has to output the persist.
    pub(super) fn change_records(
        &mut self,
        changes: Vec<(RecordKey, Record, Record)>,
        own: bool,
        mut after: AfterPersist,
    ) -> Persist {
        let persist_id = PersistId(self.ids.next());
        let mut persist = Persist {
            id: persist_id,
            records: Vec::with_capacity(changes.len()),
            ..Persist::default()
        };
        for (key, before, record) in changes {
            self.writes
                .on_change_outside_log(&self.records, (key.blob, &before, &record));
            self.writes
                .on_record_changed(&self.log, (key.blob, &before, &record), &mut persist);
            self.placement.on_record_changed(persist_id, key, &before);
            let state = self
                .records
                .put(key, &before, record.clone(), persist_id, own);
            after.keys.push(key);
            persist.records.push(RecordChange { key, record, state });
        }
        self.pending_persists.insert(persist_id, after);
        persist
    }

    fn new_blob_id(&mut self) -> BlobId {
        use rand::Rng;
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        BlobId::random(self.membership.me().owner(), bytes)
    }

    fn on_conclude(&mut self, now: Now, call: ClientCall, out: &mut Outbox) {
        self.concluding = true;
        self.expelling
            .iter_mut()
            .for_each(|(.., until)| *until = now.instant);
        self.complete_expulsions(now, out);
        self.end_copy_waits(Instant(u64::MAX), out);
        self.placement.fail_second_copies(out);
        self.end_delivery_waits(out);
        self.writes.conclude(now.instant);
        self.retire(now, call, out);
    }

    /// The status of this node. It can be read even after the core has ended.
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
                .map(|(address, why)| (address.clone(), why.clone()))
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

/// The answers of a core that has stopped, or that ends with its key.
pub(super) fn refuse(
    error: &StoreError,
    key_taken: bool,
    input: Input,
    cluster: &str,
    out: &mut Outbox,
) {
    let (call, command) = match input {
        Input::Command(call, command) => (call, command),
        Input::Request(call, _) => {
            return out.push(Output::Answer(
                call,
                Err(Refusal::Stopped {
                    cluster: cluster.to_owned(),
                }),
            ));
        }
        Input::Tick
        | Input::Answered(..)
        | Input::Joined(..)
        | Input::Persisted(..)
        | Input::Fetched(..)
        | Input::Inspected(..)
        | Input::Datagram(_) => return,
    };
    let reply = match command {
        Command::Write(_) => Reply::Write(Err(if key_taken {
            WriteError::KeyTaken
        } else {
            WriteError::Store(error.clone())
        })),
        Command::Barrier(_) => Reply::Barrier(Err(Unavailable::Stopping)),
        Command::Recover => Reply::Recover(Err(RecoverError::Interrupted)),
        Command::MakeVisible(_) => Reply::Visible(false),
        Command::Replicate(..) => Reply::Replicated(None),
        Command::Want(_) => Reply::Want(Err(NoHolder)),
        Command::Holders(_) => Reply::Holders(None),
        Command::Count(..) => Reply::Count(None),
        Command::Layout(_) => Reply::Layout(Err(LayoutError::Stopped)),
        Command::Ledger(_) => Reply::Ledger(Err(LedgerError::Store(error.clone()))),
        Command::Introduce(_) | Command::Meet(_) => {
            Reply::Introduce(Err(CallError::Refused(error.to_string())))
        }
        Command::Say(_) => Reply::Say(Err(if key_taken {
            SayError::KeyTaken
        } else {
            SayError::Store(error.clone())
        })),
        Command::AdoptLog(_) => Reply::AdoptLog(Err(if key_taken {
            AdoptError::KeyTaken
        } else {
            AdoptError::Store(error.clone())
        })),
        Command::Forget(_) | Command::Expel(..) => {
            Reply::Forget(Err(ForgetError::Store(error.clone())))
        }
        Command::ConfirmTime(_) => Reply::ConfirmTime(Err(ConfirmTimeError::Stopped)),
        Command::Conclude => Reply::Concluded,
        Command::Leave => Reply::Left,
    };
    out.push(Output::Reply(call, reply));
}
