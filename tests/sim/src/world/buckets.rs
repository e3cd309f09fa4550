//! Simulates the clients of strong buckets, and the service through which they read.
//!
//! Clients put, swap, copy, delete, get and list at any node of the founder. They make and remove
//! buckets, and repeat requests at other nodes whether or not an answer has come, which is what a
//! lost answer leads to.

use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{Barrier, Unavailable, WriteError, Written};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::writes::consistency::is_strong;
use gossip_cdn_protocol::{BlobId, Command, ContentHash, Input, NodeId, Record};
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::promises::Promise;
use super::{Event, SECOND, World, micros};
use crate::checker::Visible;
use crate::client::{Bucket, ClientRequest, KEYS, STRONG, value_of};

/// The payloads of these clients have numbers above those of other clients.
const FIRST_PAYLOAD: u64 = 1 << 40;

/// The payloads that a read has found, in the order of its keys.
pub type Found = Result<Vec<Option<ContentHash>>, Unavailable>;

/// A read that is under way.
#[derive(Debug)]
pub(super) struct Read {
    call: ClientCall,
    blobs: Vec<BlobId>,
    kind: Barrier,
    /// The microseconds between the end of the barrier and the look at the store.
    delay: u64,
    began: Visible,
    /// The node's log and its count of early versions, once the barrier has passed.
    passed: Option<(NodeId, u64)>,
}

impl World {
    /// A client reads a key, which it names with its bucket or only by its GUID. After some time
    /// [`Self::found`] has the answer. `None` if the host does not run.
    pub fn get(&mut self, host: usize, blob: BlobId, bucket: Option<&str>) -> Option<ClientCall> {
        self.read(host, vec![blob], bucket, Barrier::Read, 0)
    }

    /// A client reads all keys of a bucket, and then its settings. The host looks at its store
    /// `delay` after the barrier.
    pub fn list(&mut self, host: usize, bucket: &Bucket, delay: Duration) -> Option<ClientCall> {
        self.read(
            host,
            [&bucket.keys[..], &[bucket.settings]].concat(),
            Some(bucket.name),
            Barrier::List,
            micros(delay),
        )
    }

    /// The answer to a read. It can be taken once.
    pub fn found(&mut self, call: ClientCall) -> Option<Found> {
        self.found.remove(&call)
    }

    fn read(
        &mut self,
        number: usize,
        blobs: Vec<BlobId>,
        bucket: Option<&str>,
        kind: Barrier,
        delay: u64,
    ) -> Option<ClientCall> {
        self.hosts[number].core.as_ref()?;
        let is_strong = is_strong(OwnerId::FOUNDER, blobs[0], bucket, |blob| {
            Ok(self.record(number, blob))
        }) != Ok(false);
        let call = self.client_call();
        self.note(
            Some(number),
            format_args!("client c{} reads {} keys", call.0, blobs.len()),
        );
        let read = Box::new(Read {
            call,
            blobs,
            kind,
            delay,
            began: self.checker.visible().clone(),
            passed: None,
        });
        self.take_barrier(number, read, is_strong);
        Some(call)
    }

    fn take_barrier(&mut self, number: usize, read: Box<Read>, is_strong: bool) {
        let Some(core) = &self.hosts[number].core else {
            return;
        };
        if !is_strong || core.needs_no_barrier() {
            return self.on_barrier(number, read, Ok(core.counters().early_versions));
        }
        let call = self.client_call();
        let kind = read.kind;
        self.promises.insert(call, Promise::Read(read));
        self.hosts[number].clients.insert(call, None);
        self.input(number, Input::Command(call, Command::Barrier(kind)));
    }

    pub(super) fn on_barrier(
        &mut self,
        number: usize,
        mut read: Box<Read>,
        result: Result<u64, Unavailable>,
    ) {
        match result {
            Ok(early) => {
                read.passed = self.log_writer_id(number).map(|log| (log, early));
                self.at(
                    self.now + read.delay,
                    Event::Look(self.hosts[number].this_generation(), read),
                );
            }
            Err(why) => _ = self.found.insert(read.call, Err(why)),
        }
    }

    /// A host reads its store for a client whose barrier has passed.
    pub(super) fn look(&mut self, number: usize, read: Box<Read>) {
        if read.kind == Barrier::List
            && read
                .passed
                .is_some_and(|(_, early)| early != self.counters(number).early_versions)
        {
            self.coverage.lists_repeated += 1;
            return self.take_barrier(number, read, true);
        }
        let records: Vec<_> = read
            .blobs
            .iter()
            .map(|blob| (*blob, self.record(number, *blob)))
            .collect();
        self.note(Some(number), format_args!("answers c{}: read", read.call.0));
        if let Some((log, _)) = read
            .passed
            .filter(|(log, _)| self.log_writer_id(number) == Some(*log))
        {
            self.coverage.reads += 1;
            self.checker.on_read(number, log, &read.began, &records);
        }
        self.found.insert(
            read.call,
            Ok(records
                .iter()
                .map(|(_, record)| value_of(&record.winner()?.content))
                .collect()),
        );
    }

    /// A running host of the founder.
    pub(super) fn any_own_host(&mut self) -> Option<usize> {
        let own = self
            .hosts
            .iter()
            .filter(|host| host.core.is_some() && host.owner() == OwnerId::FOUNDER);
        own.map(|host| host.number).choose(&mut self.rng)
    }

    /// The number of a payload that is unlike all others.
    pub(super) fn fresh_payload(&mut self) -> u64 {
        FIRST_PAYLOAD + self.client_call().0
    }

    /// A client sends a random request to a random host.
    pub(super) fn visit(&mut self) {
        let Some(host) = self.any_own_host() else {
            return;
        };
        let is_brief = self.rng.random_ratio(1, 4);
        let key = self.rng.random_range(0..KEYS.len());
        // The second bucket has one key in use, so that it is often empty.
        let (bucket, key) = if is_brief {
            (&STRONG[1], 0)
        } else {
            (&STRONG[0], key)
        };
        let log = self.log_writer_id(host);
        let age = usize::from(self.rng.random_ratio(1, 4));
        let payload = self.fresh_payload();
        let value = |blob, age| log.and_then(|log| self.checker.value(log, blob, age));
        let exists = value(bucket.settings, 0).is_some();
        let seen = value(bucket.keys[key], age);
        let mut wish = match self.rng.random_range(0..20) {
            0..6 => return self.read_by_dice(host, bucket, key),
            6..16 if !exists => bucket.make(),
            6..12 if is_brief => bucket.remove(),
            6..10 if self.settings.shards => bucket.put_sized(key, payload, 300_000),
            6..10 => bucket.put(key, payload),
            17 if exists => return self.rename(host, bucket, key),
            19 => bucket.put_sized(key, payload, 4 << 20),
            10..13 => bucket.put(key, payload).over(seen),
            13 => bucket.put(key, payload).over(None),
            14..17 => bucket.delete(key),
            _ => bucket.delete(key).over(seen),
        };
        wish.write
            .bucket
            .take_if(|_| exists && !is_brief && self.rng.random_ratio(1, 3));
        if self.rng.random() {
            wish = wish.named(&payload.to_string());
            for _ in 0..self.rng.random_range(0..4_u32).saturating_sub(1) {
                let at = self.now + ((4 * SECOND) >> self.rng.random_range(0..10));
                self.at(at, Event::Repeat(Box::new(wish.clone())));
            }
        }
        self.write(host, wish);
    }

    /// A client copies any key to that one, and deletes the source soon afterwards at any host.
    /// Like a node's service, it first checks that two disks keep the bytes.
    fn rename(&mut self, host: usize, bucket: &Bucket, key: usize) {
        let from = self.rng.random_range(0..KEYS.len());
        let source = STRONG[0].keys[from];
        let record = self.record(host, STRONG[0].keys[from]);
        let Some(copy) = bucket
            .copy(key, source, &record)
            .filter(|_| self.is_safe_to_copy(&record))
        else {
            return;
        };
        self.write(host, copy);
        let at = self.now + (SECOND >> self.rng.random_range(0..12));
        self.at(at, Event::Repeat(Box::new(STRONG[0].delete(from))));
    }

    /// Whether two disks keep each block of the winner.
    pub(super) fn is_safe_to_copy(&self, record: &Record) -> bool {
        let mut blocks = record
            .winner()
            .into_iter()
            .flat_map(|winner| winner.content.blocks());
        blocks.all(|block| self.disks_keeping(block.hash) >= self.hosts.len().min(2))
    }

    /// A client sends a request again, to any host.
    pub(super) fn repeat(&mut self, wish: ClientRequest) {
        self.any_own_host().and_then(|host| self.write(host, wish));
    }

    fn read_by_dice(&mut self, host: usize, bucket: &Bucket, key: usize) {
        let delay = if self.rng.random_ratio(1, 3) {
            self.rng.random_range(0..SECOND / 2)
        } else {
            0
        };
        match self.rng.random_range(0..5) {
            0 => self.get(host, bucket.keys[key], None),
            1 | 2 => self.get(host, bucket.keys[key], Some(bucket.name)),
            _ => self.list(host, bucket, Duration::from_micros(delay)),
        };
    }

    /// Now and then a client reads what it has just written, at another host.
    pub(super) fn read_back(&mut self, result: &Result<Written, WriteError>) {
        if let Ok(written) = result
            && self.settings.strong
            && Bucket::of(written.blob).is_some()
            && self.rng.random_ratio(1, 3)
        {
            self.at(self.now, Event::ReadBack(written.blob));
        }
    }

    pub(super) fn get_anywhere(&mut self, blob: BlobId) {
        self.any_own_host()
            .and_then(|host| self.get(host, blob, Bucket::of(blob).map(|bucket| bucket.name)));
    }
}
