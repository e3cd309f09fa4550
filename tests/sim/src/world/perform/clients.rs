//! Passes the writes of clients to a host's core, and checks the replies.

use std::sync::Arc;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{RecoverError, Reply, Written};
use gossip_cdn_protocol::log::outcome::RequestId;
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Command, Content, Input};

use crate::checker::{self, Writing};
use crate::client::{ClientRequest, value_of};
use crate::transcript;
use crate::world::World;
use crate::world::host::Host;
use crate::world::promises::Promise;

impl World {
    pub(in crate::world) fn ask_for_write(
        &mut self,
        number: usize,
        mut wish: ClientRequest,
    ) -> Option<ClientCall> {
        let writing = self.expected_writing(number, &wish)?;
        let call = self.client_call();
        self.tried += 1;
        if self.transcript.is_on() {
            self.note_write(number, call, &wish);
        }
        self.stage_upload(number, call, &mut wish);
        let mut guarded = None;
        if let (None, true, Some(Content::Payload(restored))) =
            (wish.bytes, self.placed.is_on(), &writing.content)
            && wish.write.sources.is_empty()
        {
            self.hosts[number].disk.guard(restored.hash);
            guarded = Some(restored.hash);
        }
        self.hosts[number].clients.insert(call, guarded);
        self.submit_write(number, call, wish);
        Some(call)
    }

    /// Passes a client's write to the core of a host.
    pub(in crate::world) fn submit_write(
        &mut self,
        number: usize,
        call: ClientCall,
        wish: ClientRequest,
    ) {
        let Some(writing) = self.expected_writing(number, &wish) else {
            return;
        };
        let condition = wish.write.condition.clone();
        let sources = wish.write.sources.clone();
        let disks = self.disks_promised(number);
        let named = wish
            .write
            .blob
            .and_then(|blob| RequestId::of(blob, &wish.write));
        let out = self.handle(number, Input::Command(call, Command::Write(wish.write)));
        if let Some((id, content)) = named
            .or_else(|| self.hosts[number].core.as_ref()?.request_of(call))
            .zip(writing.content.clone())
        {
            self.checker.on_attempt(
                id,
                checker::Request {
                    host: number,
                    content,
                    condition,
                    sources,
                    began: self.now,
                    disks,
                },
            );
            self.promises.insert(call, Promise::Ordered(id));
        }
        self.perform_all(number, out, Some(&writing));
    }

    /// Returns what the checker needs to judge the records that a host persists for this request,
    /// or `None` if the host does not run.
    fn expected_writing(&self, number: usize, wish: &ClientRequest) -> Option<Writing> {
        let core = self.hosts.get(number)?.core.as_ref()?;
        let before = wish
            .write
            .blob
            .map(|blob| core.records().record(core.records().key(blob)));
        let before = before.and_then(Result::ok).unwrap_or_default();
        let live = before.winner().and_then(|winner| value_of(&winner.content));
        let content = match &wish.write.change {
            Change::Put(payload) => Some(Content::Payload(payload.clone())),
            Change::Configure(settings) => Some(Content::Bucket(Arc::clone(settings))),
            Change::System(record) => Some(Content::System(Arc::clone(record))),
            Change::Begin(upload) => Some(Content::Upload(Arc::clone(upload))),
            Change::Delete | Change::Edit(_) => Some(Content::Tombstone),
            Change::Restore(version) => before
                .version(*version)
                .map(|version| version.content.clone()),
        };
        Some(Writing {
            // A node that judges a write alone must find its condition true.
            allowed: wish.is_plain() && checker::holds(&wish.write.condition, live),
            before,
            content,
            closing: self.expected_closing(number, wish),
        })
    }

    /// If a request completes a plain upload, returns the GUID of the upload's record, and the
    /// deletion that the host must add to the write. The upload must still be open.
    fn expected_closing(
        &self,
        number: usize,
        wish: &ClientRequest,
    ) -> Option<(BlobId, Box<Writing>)> {
        let Change::Put(payload) = &wish.write.change else {
            return None;
        };
        let upload = payload.upload()?.record(OwnerId::FOUNDER);
        if !upload.is_of_plain_upload() || !wish.write.sources.contains(&upload) {
            return None;
        }
        let before = self.pending(number, upload);
        let deletion = Writing {
            allowed: before.is_live(),
            before,
            content: Some(Content::Tombstone),
            closing: None,
        };
        Some((upload, Box::new(deletion)))
    }

    /// Writes a client's request into the transcript.
    fn note_write(&mut self, number: usize, call: ClientCall, wish: &ClientRequest) {
        let blob = wish
            .write
            .blob
            .map_or_else(|| "a new blob".into(), transcript::blob);
        let what = match &wish.write.change {
            Change::Put(payload) => format!(
                "put {} ({} bytes)",
                transcript::hash(payload.hash),
                payload.size
            ),
            Change::Configure(settings) => format!("make bucket {}", settings.name),
            Change::Begin(_) | Change::System(_) | Change::Delete | Change::Edit(_) => {
                wish.write.change.to_string()
            }
            Change::Restore(version) => {
                format!("restore {}", self.transcript.version_id(*version))
            }
        };
        self.note(
            Some(number),
            format_args!(
                "client c{} asks: {what} as {blob}, copies {}",
                call.0, wish.write.copies
            ),
        );
    }

    pub(super) fn on_reply(&mut self, number: usize, call: ClientCall, reply: Reply) {
        if self.retry_stored(number, call, &reply) {
            return;
        }
        if let Some(guarded) = self.hosts[number].clients.remove(&call) {
            if let Some(hash) = guarded {
                self.hosts[number].disk.unguard(hash);
            }
            self.end_upload(number, call, &reply);
            self.sync(number);
        }
        if self.transcript.is_on() {
            let text = match &reply {
                Reply::Write(Ok(written)) => {
                    let blob = transcript::blob(written.blob);
                    let version = self.transcript.version_id(written.version);
                    format!("{blob} is {version}, on {} nodes", written.copies)
                }
                Reply::Write(Err(error)) => format!("not written: {error:?}"),
                Reply::Want(result) => format!("wanted: {result:?}"),
                Reply::Holders(holders) => format!(
                    "{} holders",
                    holders.as_ref().map_or(0, |holders| holders.holders.len())
                ),
                Reply::Count(counts) => format!("copies {counts:?}"),
                Reply::Layout(result) => format!("layout {result:?}"),
                Reply::Introduce(result) => format!("introduced: {}", result.is_ok()),
                Reply::Say(result) => format!("said: {}", result.is_ok()),
                Reply::AdoptLog(result) => format!("adopted: {}", result.is_ok()),
                Reply::Forget(result) => format!("forgotten: {}", result.is_ok()),
                Reply::Ledger(result) => format!("ledger {result:?}"),
                Reply::Visible(everywhere) => format!("visible: {everywhere}"),
                Reply::Reconsidering => "reconsidering".to_owned(),
                Reply::Replicated(copies) => format!("replicated: {}", copies.is_some()),
                Reply::Barrier(result) => format!("barrier {result:?}"),
                Reply::Recover(result) => format!(
                    "recovered: {:?}",
                    result.map(|founding| founding.timeline())
                ),
                Reply::ConfirmTime(result) => format!("time confirmed {result:?}"),
                Reply::Concluded => "concluded".into(),
                Reply::Left => "left".into(),
            };
            self.note(Some(number), format_args!("answers c{}: {text}", call.0));
        }
        self.check_promise(number, call, &reply);
        if let Reply::Recover(result) = &reply {
            self.hosts[number].recoveries -= 1;
            self.open_recoveries = self.open_recoveries.saturating_sub(usize::from(
                result.is_ok() || *result == Err(RecoverError::Busy),
            ));
            self.coverage.recoveries += u64::from(result.is_ok());
        }
        if let Reply::Say(Ok(said)) = &reply {
            if let Some(broadcasts) = &mut self.broadcasts {
                broadcasts.on_accepted(call, said.id);
            }
            let checked = self
                .chronicle
                .on_said(number, *said, &self.hosts[number].disk.log());
            self.require_of_log(checked);
        }
        if let Reply::Write(Ok(written)) = &reply {
            self.check_written(number, written);
            self.client.learn(written.blob);
        }
        if matches!(reply, Reply::Left) {
            self.hosts[number].leaving = true;
        }
        let first = self.replies.insert(call, reply).is_none();
        self.checker.require(first, || {
            format!("n{number} answers its client c{} twice", call.0)
        });
        self.wake_client(call);
    }

    fn check_written(&mut self, number: usize, written: &Written) {
        // The disks that have pinned the bytes of an ordered write get the record later.
        let is_pinned = written.version.writer.is_log() && written.copies <= 2;
        if is_pinned {
            self.on_promised(written);
        }
        // The word of the hostile guest counts for one copy.
        let copies = if is_pinned {
            0
        } else {
            written.copies - usize::from(self.forger.is_some())
        };
        let key = self.hosts[number]
            .core
            .as_ref()
            .map(|core| core.records().key(written.blob));
        let record = |host: &Host| key.map(|key| host.disk.record(key)).unwrap_or_default();
        // The disks of others matter only if copies were requested.
        let others = if written.copies > 1 && !is_pinned {
            self.hosts.as_slice()
        } else {
            &[]
        };
        let others = others
            .iter()
            .filter(|host| host.number != number && !host.is_hostile());
        let disks: Vec<_> = others
            .map(|host| (host.number, &host.disk, record(host)))
            .collect();
        let host = &self.hosts[number];
        self.checker.on_acknowledged(
            number,
            &Written {
                copies,
                ..written.clone()
            },
            &host.disk,
            record(host),
            disks,
        );
    }
}
