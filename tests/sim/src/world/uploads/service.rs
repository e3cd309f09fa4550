//! Turns the requests of clients into commands for a core, step by step, as a node's service does.
//!
//! 1. A request ends with its first failed step, or with its process. Its client then sends the
//!    next one.
//! 2. A request of several blocks stages them as parts, and removes these when it ends.
//! 3. Only the node where a plain upload began changes its records, one write at a time. The
//!    tombstone of a plain part names its heir.
//! 4. The write that completes a multipart upload also closes it.

use std::collections::VecDeque;
use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{Barrier, WriteError};
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::wire::Ack;
use gossip_cdn_protocol::{BlobId, Command, Payload, Reply};
use rand::RngExt;

use crate::client::{ClientRequest, KEYS, STRONG};
use crate::world::{Event, Generation, SECOND, World};

/// The greatest number of a part.
const MOST_PARTS: u16 = 3;

/// A multipart upload.
#[derive(Debug, Clone)]
pub(super) struct Multipart {
    pub(super) id: UploadId,
    /// The write that completes it, still without its blocks.
    pub(super) file: ClientRequest,
}

/// What a client asks of a node's service.
#[derive(Debug)]
pub(super) enum Request {
    /// One write.
    Single(ClientRequest),
    /// That file with several blocks instead of its own, and whether its parts are ordered.
    Long(ClientRequest, bool),
    /// That file with the blocks of a key in the strong bucket.
    Copy(ClientRequest),
    /// The part with that number: one block, several, or a copy.
    Part(Multipart, u16),
    Complete(Multipart),
    Abort(UploadId),
}

#[derive(Debug)]
enum Step {
    Barrier,
    Write(ClientRequest),
    /// Waits for the second copy of a plain write.
    Replicate(Ack),
    /// Writes a part of a multipart upload. A plain upload must be open. An ordered one may have
    /// been closed.
    AddPart {
        upload: UploadId,
        part: ClientRequest,
    },
    Complete(Multipart),
    /// Deletes the record of an upload.
    Close(UploadId),
    RemoveParts(UploadId),
}

/// A client, and the request that a host is working on for it.
#[derive(Debug)]
pub(super) struct Client {
    process: Generation,
    steps: VecDeque<Step>,
    /// The parts that the request has staged.
    staged: Option<UploadId>,
    /// The plain upload that the present step changes.
    lock: Option<UploadId>,
    /// The version for whose second copy the present step waits.
    replicating: Option<Ack>,
    later: VecDeque<Request>,
}

impl Multipart {
    fn target(&self) -> BlobId {
        self.file
            .write
            .blob
            .expect("the file of an upload has a GUID")
    }
}

impl Step {
    /// The plain multipart upload that it needs for itself.
    fn lock(&self) -> Option<UploadId> {
        let upload = match self {
            Self::Complete(upload) => upload.id,
            Self::AddPart { upload: id, .. } | Self::Close(id) | Self::RemoveParts(id) => *id,
            Self::Barrier | Self::Write(_) | Self::Replicate(_) => return None,
        };
        Some(upload).filter(|upload| !upload.is_ordered())
    }
}

impl World {
    /// A client sends its first request to that host, unless it concerns a multipart upload.
    pub(super) fn start_client(&mut self, host: usize, requests: Vec<Request>) {
        let mut later = VecDeque::from(requests);
        let Some(request) = later.pop_front() else {
            return;
        };
        let upload = match &request {
            Request::Part(upload, _) | Request::Complete(upload) => Some(upload.id),
            Request::Abort(id) => Some(*id),
            Request::Single(_) | Request::Long(..) | Request::Copy(_) => None,
        };
        let host = match upload {
            Some(upload) if upload.is_ordered() => self.any_own_host(),
            Some(upload) => self
                .hosts
                .iter()
                .position(|host| host.id == upload.node && host.core.is_some()),
            None => Some(host),
        };
        let Some(host) = host else { return };
        let process = self.hosts[host].this_generation();
        let mut client = Client {
            process,
            steps: VecDeque::new(),
            staged: None,
            lock: None,
            replicating: None,
            later,
        };
        self.plan_steps(&mut client, request);
        self.take_steps(client);
    }

    fn plan_steps(&mut self, client: &mut Client, request: Request) {
        match request {
            Request::Single(wish) => client.steps.push_back(Step::Write(wish)),
            Request::Long(file, is_ordered) => {
                let file = self.stage(client, file, is_ordered);
                client.steps.push_back(Step::Write(file));
            }
            Request::Copy(file) => client.steps.extend(
                self.copy_by_dice_at(client.process.0, file)
                    .map(Step::Write),
            ),
            Request::Part(upload, number) => {
                let part = self.part_by_dice(upload.id, number, upload.target());
                let part = match self.rng.random_range(0..4) {
                    0 if upload.id.is_ordered() => self
                        .copy_by_dice_at(client.process.0, part.clone())
                        .unwrap_or(part),
                    0 | 1 => self.stage(client, part, upload.id.is_ordered()),
                    _ => part,
                };
                client.steps.push_back(Step::AddPart {
                    upload: upload.id,
                    part,
                });
            }
            Request::Complete(upload) => {
                let id = upload.id;
                if id.is_ordered() {
                    client.steps.push_back(Step::Barrier);
                }
                client.steps.push_back(Step::Complete(upload));
                client.steps.push_back(Step::RemoveParts(id));
            }
            Request::Abort(id) => client
                .steps
                .extend([Step::Close(id), Step::RemoveParts(id)]),
        }
    }

    fn part_by_dice(&mut self, upload: UploadId, number: u16, target: BlobId) -> ClientRequest {
        let (seed, size) = self.bytes_by_dice();
        ClientRequest::put(None, seed, size).into_part(upload, number, target)
    }

    /// Plans the writes of several parts, and returns the write that takes them over.
    fn stage(
        &mut self,
        client: &mut Client,
        file: ClientRequest,
        is_ordered: bool,
    ) -> ClientRequest {
        let upload = self.new_upload(client.process.0, is_ordered);
        let target = file.write.blob.expect("the file of an upload has a GUID");
        let copies = if self.rng.random_ratio(1, 4) { 2 } else { 1 };
        let numbers = 1..=self.rng.random_range(2..=MOST_PARTS);
        let parts = Vec::from_iter(numbers.map(|number| {
            self.part_by_dice(upload, number, target)
                .copies(copies, Duration::from_secs(1))
        }));
        let file = file.joining(&parts);
        client.staged = Some(upload);
        client.steps.extend(parts.into_iter().map(Step::Write));
        file
    }

    /// The write that gives a file all blocks of a key, or those from some block on.
    fn copy_by_dice_at(&mut self, host: usize, file: ClientRequest) -> Option<ClientRequest> {
        let source = STRONG[0].keys[self.rng.random_range(0..KEYS.len())];
        let record = self.record(host, source);
        let blocks = Vec::from_iter(
            record
                .winner()?
                .content
                .payload()
                .filter(|_| self.is_safe_to_copy(&record))?
                .blocks(),
        );
        let first = if self.rng.random_ratio(1, 4) {
            self.rng.random_range(0..blocks.len())
        } else {
            0
        };
        if self.rng.random_ratio(1, 3) {
            let at = self.now + (SECOND >> self.rng.random_range(0..12));
            self.at(at, Event::Repeat(Box::new(ClientRequest::delete(source))));
        }
        Some(file.taking_over(blocks[first..].iter().copied(), vec![source]))
    }

    /// Begins the next step of a client. After the last one, it sends its next request.
    fn take_steps(&mut self, mut client: Client) {
        let host = client.process.0;
        if let Some(call) = self.begin_step(&mut client) {
            self.uploads.clients.insert(call, client);
            // The core may have answered at once.
            if self.replies.contains_key(&call) {
                self.wake_client(call);
            }
            return;
        }
        if let Some(upload) = client.staged {
            self.remove_parts(host, upload);
        }
        self.start_client(host, client.later.into());
    }

    /// Returns the call to wait for; `None` if the request ends here.
    fn begin_step(&mut self, client: &mut Client) -> Option<ClientCall> {
        let host = client.process.0;
        let lock = client.steps.front()?.lock();
        if lock.is_some_and(|upload| self.is_in_use(upload)) {
            let pause = self.client_call();
            self.at(self.now + SECOND / 20, Event::Proceed(pause));
            return Some(pause);
        }
        client.lock = lock;
        match client.steps.pop_front()? {
            Step::Barrier => self.ask(host, Command::Barrier(Barrier::Read)),
            Step::Write(wish) => self.write_in_upload(host, wish),
            Step::Replicate(ack) => {
                client.replicating = Some(ack);
                self.ask(host, Command::Replicate(ack))
            }
            Step::AddPart { upload, part } if upload.is_ordered() => self.write(host, part),
            Step::AddPart { upload, part } => {
                let is_open = self.record(host, upload.record(OwnerId::FOUNDER)).is_live();
                is_open.then(|| self.write_in_upload(host, part))?
            }
            Step::Complete(upload) => self.complete(host, upload),
            Step::Close(id) => self.write(host, ClientRequest::delete(id.record(OwnerId::FOUNDER))),
            Step::RemoveParts(id) => {
                self.remove_parts(host, id);
                None
            }
        }
    }

    /// Joins the parts that the host has. The same write may arrive at other hosts too, now or much
    /// later.
    fn complete(&mut self, host: usize, Multipart { id, file }: Multipart) -> Option<ClientCall> {
        let record = id.record(OwnerId::FOUNDER);
        let parts = self.parts(host, id);
        if parts.is_empty() || !self.record(host, record).is_live() {
            return None;
        }
        let sources = Vec::from_iter(parts.iter().map(|(blob, _)| *blob));
        let name = format!("{sources:?}");
        let blocks = parts.iter().flat_map(|(_, payload)| payload.blocks());
        let mut file = file.taking_over(blocks, sources).completing(id);
        if id.is_ordered() {
            file = file.named(&name);
            for _ in 0..self.rng.random_range(0..3) {
                let at = self.now + ((4 * SECOND) >> self.rng.random_range(0..10));
                self.at(at, Event::Repeat(Box::new(file.clone())));
            }
        }
        self.write_in_upload(host, file)
    }

    /// The parts of an upload on a host's disk.
    fn parts(&self, host: usize, upload: UploadId) -> Vec<(BlobId, Payload)> {
        let blobs = (1..=MOST_PARTS).map(|number| upload.part(OwnerId::FOUNDER, number));
        blobs
            .filter_map(|blob| Some((blob, self.record(host, blob).payloads().next()?.clone())))
            .collect()
    }

    /// Deletes the parts of an upload that a host has, without waiting for the answers.
    pub fn remove_parts(&mut self, host: usize, upload: UploadId) {
        for (blob, payload) in self.parts(host, upload) {
            let removal = match payload.part().filter(|_| !upload.is_ordered()) {
                Some(part) => ClientRequest::delete(blob)
                    .with_heir(part.target, &self.record(host, part.target)),
                None => ClientRequest::delete(blob),
            };
            self.write(host, removal);
        }
    }

    /// Deletes the record of an upload or, if the host has seen that gone, its parts.
    pub(super) fn expire(&mut self, host: usize, upload: UploadId) {
        let record = upload.record(OwnerId::FOUNDER);
        if self.is_in_use(upload) {
            return;
        }
        if self
            .record(host, record)
            .versions()
            .iter()
            .any(|version| version.content.upload().is_some())
        {
            self.write(host, ClientRequest::delete(record));
        } else {
            self.remove_parts(host, upload);
        }
    }

    /// Whether a running request has staged the parts of that upload, or is changing it.
    pub(super) fn is_in_use(&self, upload: UploadId) -> bool {
        self.uploads.clients.values().any(|client| {
            [client.staged, client.lock].contains(&Some(upload)) && self.lives(client.process)
        })
    }

    /// A call was answered. If a client waits for it, it goes on in an event of its own.
    pub(in crate::world) fn wake_client(&mut self, call: ClientCall) {
        if self.uploads.clients.contains_key(&call) {
            self.at(self.now, Event::Proceed(call));
        }
    }

    /// Lets the clients go on whose processes have ended.
    pub(super) fn resume_stranded_clients(&mut self) {
        let stranded = self
            .uploads
            .clients
            .iter()
            .filter(|(_, client)| !self.lives(client.process));
        for call in Vec::from_iter(stranded.map(|(call, _)| *call)) {
            self.proceed(call);
        }
    }

    /// A client has got its answer, has ended a pause, or has lost its connection. It gives up when
    /// the faults end.
    pub(in crate::world) fn proceed(&mut self, call: ClientCall) {
        let Some(mut client) = self.uploads.clients.remove(&call).filter(|_| !self.healing) else {
            return;
        };
        if !self.lives(client.process) {
            return self.start_client(client.process.0, client.later.into());
        }
        client.lock = None;
        match (self.reply(call), client.replicating.take()) {
            (Some(Reply::Write(Ok(written))), _) if !written.version.writer.is_log() => {
                let ack = Ack::of(written.blob, written.version);
                self.on_plain_copies(ack, written.copies);
                if written.copies == 1 && written.payload.is_some() {
                    client.steps.push_front(Step::Replicate(ack));
                }
            }
            (Some(Reply::Replicated(Some(copies))), Some(ack)) => self.on_plain_copies(ack, copies),
            (
                None
                | Some(
                    Reply::Barrier(Ok(_))
                    | Reply::Write(Ok(_) | Err(WriteError::Rejected(Rejection::Deleted(_)))),
                ),
                _,
            ) => {}
            (Some(_), _) => client.steps.clear(),
        }
        self.take_steps(client);
    }
}
