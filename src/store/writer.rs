//! All database writes go through one writer thread, which performs group commit: it takes a batch
//! of requests from a bounded queue, makes them durable with one fsync ([`committer`]), and
//! acknowledges them together.
//!
//! 1. Requests become durable in the order in which they were queued.
//! 2. After a disk error, the current batch and all later requests fail with that error until the
//!    store is reopened. A request that was queued before the reopening is never written
//!    afterwards.

pub(super) mod checkpoint;
pub(super) mod commit;
pub(super) mod committer;
pub(super) mod queue;

use std::sync::Arc;

use committer::{Committer, unlink};
use gossip_cdn_platform::threads;
use gossip_cdn_protocol::StoreError;
use queue::{Request, answer};
use tokio::sync::mpsc;

use super::{Shared, Usage, catch_corruption, store_error};

/// Most requests in a batch. A guess: about what arrives during an fsync of a slow disk.
const MAX_REQUESTS: usize = 1024;
/// A batch takes no more requests once it holds about this many bytes, so that it fits into half of
/// the journal.
const MAX_BYTES: usize = 4 << 20;

/// The one writer of a store.
pub struct Writer {
    shared: Arc<Shared>,
    committer: Committer,
    requests: mpsc::Receiver<Request>,
    /// A request that was taken from the queue but cannot be part of a batch. It is handled next.
    held: Option<Request>,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<Shared>,
        committer: Committer,
        requests: mpsc::Receiver<Request>,
    ) -> Self {
        Self {
            shared,
            committer,
            requests,
            held: None,
        }
    }

    /// Handles requests until [`super::Store::close`] is called and the queue is empty, and then
    /// checkpoints the journal. This blocks on the disk, so start it with
    /// [`threads::spawn_dedicated`].
    pub async fn run(mut self) -> Result<(), StoreError> {
        while let Some(request) = self.next_request().await {
            threads::before_work().await;
            self.handle(request);
        }
        if self.committer.error.is_some() {
            // After an error the rows stay in the journal, where the next opening finds them.
            return Ok(());
        }
        catch_corruption(|| self.committer.checkpoint()).map_err(store_error)
    }

    /// Waits for the next request. Returns `None` once the queue is closed and empty.
    async fn next_request(&mut self) -> Option<Request> {
        match self.held.take() {
            Some(request) => Some(request),
            None => self.requests.recv().await,
        }
    }

    /// Handles and answers one request. An ordinary change is committed in a batch with those
    /// queued behind it.
    fn handle(&mut self, request: Request) {
        if let Request::Reopen(_) = request {
            let result = self.committer.reopen();
            answer(request, result);
            return;
        }
        // After an error, everything but a reopening is refused.
        if let Some(error) = self.committer.error.clone() {
            let weight = request.weight();
            answer(request, Err(error));
            self.shared.queue.on_answered(weight);
            return;
        }
        if let Request::Checkpoint(_) = request {
            let result = catch_corruption(|| self.committer.checkpoint_all());
            if let Err(error) = &result {
                self.committer.fail(error);
            }
            answer(request, result.map_err(store_error));
            return;
        }
        let batch = self.gather(request);
        self.write(batch);
    }

    /// Forms a batch from `first` and the requests that are already queued behind it, as many as
    /// fit. The batch ends before a reopening or a checkpoint, which must run alone.
    fn gather(&mut self, first: Request) -> Vec<Request> {
        let mut weight = first.weight();
        let mut batch = vec![first];
        while batch.len() < MAX_REQUESTS && weight < MAX_BYTES {
            let Ok(request) = self.requests.try_recv() else {
                break;
            };
            if matches!(request, Request::Reopen(_) | Request::Checkpoint(_)) {
                self.held = Some(request);
                break;
            }
            weight += request.weight();
            batch.push(request);
        }
        batch
    }

    /// Commits and answers a batch, and then unlinks the block files that the commit has removed.
    fn write(&mut self, batch: Vec<Request>) {
        let released = self.shared.guards.take_released();
        let noted = self.shared.damages.noted();
        let weight = batch.iter().map(Request::weight).sum();
        let evictable_before = evictable_counters(&self.shared.usage.lock());
        let outcome = self.committer.write(batch, released, &noted);

        // Unlinking gigabytes takes a while, so the answers go first. Nothing may fail in between:
        // an error clears the marks of the blocks that are being deleted, so one of them could be
        // stored again, and then lose its new file to the unlink.
        self.shared.queue.on_answered(weight);
        let Some(outcome) = outcome else {
            return;
        };
        unlink(&self.shared, &outcome);

        // Copies that have just become evictable may exceed the space. The next commit evicts them.
        if evictable_counters(&outcome.usage) != evictable_before && self.shared.excess() > 0 {
            self.shared.queue.wake();
        }
    }
}

/// Returns the number of cached copies, and the bytes of spare files if there is a remote tier.
fn evictable_counters(usage: &Usage) -> (u64, Option<u64>) {
    (usage.cached, usage.remote.map(|remote| remote.spare_bytes))
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Garbage collection has ended. Spare the condemned blocks, so that no upload waits for
        // their removal forever.
        self.shared.guards.end_all_deletions();
    }
}

#[cfg(test)]
mod tests {

    use futures_util::FutureExt as _;
    use gossip_cdn_protocol::log::disk::{Founding, LogChange, LogStore as _};
    use gossip_cdn_protocol::log::message::{Body, Channel, Frontier, Message, MessageId};
    use gossip_cdn_protocol::log::outcome::{Pin, PinChange, RequestId};
    use gossip_cdn_protocol::{Content, ContentHash, Persist, Record, Store as _, WallTime};

    use super::super::fixture::{
        Fixture, blob, content, copy_dir, files, node, noise, options, persist, start, write,
    };
    use super::super::{Store, tables};
    use super::*;

    #[tokio::test]
    async fn requests_are_committed_in_the_order_of_the_queue_and_answered_together() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        let first = write(&Record::default(), 1, 5, content(b"a", None));
        let second = write(&first, 1, 6, content(b"b", None));
        let third = write(&second, 1, 7, content(b"c", None));
        let mut answers = Vec::new();
        for record in [&first, &second, &third] {
            answers.push(store.persist(persist(&[(blob(1), record)])).await);
        }
        let head = writer.requests.try_recv().unwrap();
        let batch = writer.gather(head);
        assert_eq!(batch.len(), 3, "one commit takes everything that waits");
        assert!(
            answers.iter_mut().all(|answer| answer.try_recv().is_err()),
            "nothing is answered before the commit"
        );
        writer.write(batch);
        assert!(
            answers
                .iter_mut()
                .all(|answer| answer.try_recv() == Ok(Ok(())))
        );
        assert_eq!(store.blob(blob(1)).unwrap(), Some(third));
    }

    #[tokio::test]
    async fn a_batch_is_bounded_in_requests_and_in_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        for _ in 0..MAX_REQUESTS + 10 {
            drop(store.persist(persist(&[])).await);
        }
        let head = writer.requests.try_recv().unwrap();
        assert_eq!(writer.gather(head).len(), MAX_REQUESTS);
        let head = writer.requests.try_recv().unwrap();
        assert_eq!(writer.gather(head).len(), 10);
        let mut pinned = Vec::new();
        for n in 0..=u8::MAX {
            for m in 0..2 {
                let bytes = noise(super::super::INLINE_MAX - m, n);
                let mut upload = store.upload();
                upload.write(bytes.clone().into()).await.unwrap();
                pinned.push(upload.finish().await.unwrap());
                let record = write(&Record::default(), 1, 5, content(&bytes, None));
                drop(
                    store
                        .persist(persist(&[(blob(u128::from(n)), &record)]))
                        .await,
                );
            }
        }
        let head = writer.requests.try_recv().unwrap();
        let batch = writer.gather(head);
        assert!(
            batch.iter().map(Request::weight).sum::<usize>()
                < MAX_BYTES + super::super::INLINE_MAX + 1024
        );
        assert!(batch.len() > 50, "{}", batch.len());
    }

    #[tokio::test]
    async fn it_is_behind_until_what_was_much_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        let record = write(
            &Record::default(),
            1,
            5,
            content(b"a", Some(&"a".repeat(1000))),
        );
        let message: Vec<_> = (0..500).map(|n| (blob(n), &record)).collect();
        for is_behind in [false, true] {
            drop(store.persist(persist(&message)).await);
            assert_eq!(gossip_cdn_protocol::Store::is_behind(&store), is_behind);
        }
        let head = writer.requests.try_recv().unwrap();
        let batch = writer.gather(head);
        writer.write(batch);
        assert!(!gossip_cdn_protocol::Store::is_behind(&store));
    }

    #[tokio::test]
    async fn who_gives_up_waiting_for_room_in_the_queue_does_not_keep_it_behind() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _writer) = Store::open(dir.path(), options()).unwrap();
        while let Some(room) = store.try_room() {
            room.persist(Persist::default(), tokio::sync::oneshot::channel().0);
        }
        let hash = ContentHash([1; 32]);
        let row = queue::BlockRow::small(&store.shared, hash, vec![0; 2 << 20].into());
        assert!(
            store
                .shared
                .queue
                .send(Request::Block(row, None))
                .now_or_never()
                .is_none(),
            "the queue is full"
        );
        assert!(!gossip_cdn_protocol::Store::is_behind(&store));
    }

    fn message(sender: u8, sequence: u64) -> Message {
        let id = MessageId {
            sender: node(sender),
            channel: Channel::Causal,
            sequence,
        };
        Message {
            id,
            frontier: Frontier::default(),
            media_type: "text/plain".into(),
            body: Body::Text("a".into()),
            sent: WallTime(1),
        }
    }

    /// Keeps a message: a change of the log alone.
    fn kept(sequence: u64) -> Persist {
        Persist {
            log: vec![LogChange::Keep(message(1, sequence))],
            ..Persist::default()
        }
    }

    async fn keep(store: &Store, sequence: u64) {
        drop(store.persist(kept(sequence)).await);
    }

    async fn join(store: &Store, writer: &mut Writer) {
        let founding = Founding {
            id: uuid::Uuid::from_u128(1),
            founder: node(1),
            others: [None; 2],
            descent: None,
            began_empty: false,
            time: WallTime(0),
        };
        drop(
            store
                .persist(Persist {
                    log: vec![LogChange::Join(founding)],
                    ..Persist::default()
                })
                .await,
        );
        let head = writer.requests.try_recv().unwrap();
        writer.write(vec![head]);
    }

    #[tokio::test]
    async fn a_batch_is_not_written_after_an_earlier_error() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        join(&store, &mut writer).await;
        let mut durable = store.persist(kept(1)).await;
        let head = writer.requests.try_recv().unwrap();
        let batch = writer.gather(head);
        let error = StoreError("it is broken".to_owned());
        writer.committer.error = Some(error.clone());
        let before = writer.committer.journal.sequence();
        writer.write(batch);
        assert_eq!(
            (durable.try_recv(), writer.committer.journal.sequence()),
            (Ok(Err(error)), before)
        );
    }

    /// One request has records, a message and a pin. After a crash all of it is there or nothing,
    /// wherever the journal is cut.
    #[tokio::test]
    async fn records_and_messages_of_one_batch_are_durable_together_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        join(&store, &mut writer).await;
        writer.committer.checkpoint().unwrap();
        let record = write(&Record::default(), 1, 5, content(b"a", None));
        let request = RequestId {
            blob: blob(3),
            name: uuid::Uuid::nil(),
        };
        let pin = Pin {
            hash: ContentHash::of(b"b"),
            request,
            log: uuid::Uuid::nil(),
            period: 0,
        };
        let all = Persist {
            log: kept(1).log,
            pins: vec![PinChange::Add(pin)],
            ..persist(&[(blob(1), &record), (blob(2), &record)])
        };
        drop(store.persist(all).await);
        let head = writer.requests.try_recv().unwrap();
        writer.write(vec![head]);
        let found = writer.committer.journal.bodies().unwrap();
        assert_eq!(found.len(), 1);
        let seen = |store: &Store| {
            let records = [1, 2].map(|n| store.blob(blob(n)).unwrap().is_some());
            (
                records,
                store.remembered().unwrap().kept.len(),
                store.usage().live_blobs,
                store.pins().unwrap() == [pin],
            )
        };
        assert_eq!(seen(&store), ([true; 2], 1, 2, true));
        let journal = std::fs::read(dir.path().join("journal")).unwrap();
        let length = found[0].1.len() + 28;
        for cut in [0, 1, 30, length / 2, length - 1, length] {
            let copy = tempfile::tempdir().unwrap();
            copy_dir(dir.path(), copy.path());
            let mut torn = journal.clone();
            // The crash comes before the commit mark, which is in the next block.
            torn[cut..length.next_multiple_of(4096) + 4096].fill(0);
            std::fs::write(copy.path().join("journal"), torn).unwrap();
            let crashed = Fixture::at(copy).unwrap();
            let is_whole = journal[cut..length].iter().all(|byte| *byte == 0);
            assert_eq!(
                seen(&crashed.store),
                if is_whole {
                    ([true; 2], 1, 2, true)
                } else {
                    ([false; 2], 0, 0, false)
                },
                "cut at {cut} of {length}"
            );
        }
    }

    #[tokio::test]
    async fn what_is_synchronised_to_the_disk_is_counted_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        join(&store, &mut writer).await;
        assert_eq!(
            store.commits(),
            2,
            "the start of a generation, and what the journal does not take"
        );
        drop(store.persist(Persist::default()).await);
        let head = writer.requests.try_recv().unwrap();
        writer.write(vec![head]);
        assert_eq!(store.commits(), 2, "there was nothing to be written");
        keep(&store, 1).await;
        let head = writer.requests.try_recv().unwrap();
        writer.write(vec![head]);
        assert_eq!(store.commits(), 3, "into the journal");
        writer.committer.checkpoint().unwrap();
        assert_eq!(store.commits(), 4, "and from there into the tables");
        writer.committer.checkpoint().unwrap();
        assert_eq!(store.commits(), 4);
    }

    #[tokio::test]
    async fn closing_commits_what_is_queued_and_refuses_what_comes_later() {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = Store::open(dir.path(), options()).unwrap();
        let record = write(&Record::default(), 1, 5, content(b"a", None));
        let queued = store.persist(persist(&[(blob(1), &record)])).await;
        store.close();
        let late = store.persist(persist(&[])).await;
        start(writer).join().unwrap().unwrap();
        assert_eq!(queued.await.unwrap(), Ok(()));
        assert!(late.await.unwrap().is_err());
        assert_eq!(store.blob(blob(1)).unwrap(), Some(record));
    }

    #[tokio::test]
    async fn an_error_fails_its_batch_and_everything_behind_it() {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = Store::open(dir.path(), options()).unwrap();
        let transaction = store.shared.database.begin_write().unwrap();
        let damaged = tables::key_bytes(store.shared.hasher.key(blob(1)));
        transaction
            .open_table(tables::RECORDS.definition)
            .unwrap()
            .insert(&damaged, &b"damaged"[..])
            .unwrap();
        transaction.commit().unwrap();
        let record = write(&Record::default(), 1, 5, content(b"a", None));
        let before = store.persist(persist(&[(blob(2), &record)])).await;
        let faulty = store.persist(persist(&[(blob(1), &record)])).await;
        let writer = start(writer);
        assert!(faulty.await.unwrap().is_err());
        assert!(
            before.await.unwrap().is_err(),
            "of a batch all or nothing is written"
        );
        let behind = store.persist(persist(&[(blob(2), &record)])).await;
        assert!(behind.await.unwrap().is_err());
        assert_eq!(store.blob(blob(2)).unwrap(), None, "it can be read");
        assert!(store.degraded().is_some());
        store.close();
        assert_eq!(writer.join().unwrap(), Ok(()));
    }

    /// A block and its record in the queue of a writer that has not run.
    struct Uploaded {
        dir: tempfile::TempDir,
        store: Store,
        writer: Writer,
        bytes: Vec<u8>,
        stored: super::super::Stored,
        record: Record,
        durable: tokio::sync::oneshot::Receiver<Result<(), StoreError>>,
    }

    async fn uploaded(size: usize) -> Uploaded {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = Store::open(dir.path(), options()).unwrap();
        let bytes = noise(size, 1);
        let mut upload = store.upload();
        upload.write(bytes.clone().into()).await.unwrap();
        let stored = upload.finish().await.unwrap();
        let record = write(&Record::default(), 1, 5, content(&bytes, None));
        let durable = store.persist(persist(&[(blob(1), &record)])).await;
        Uploaded {
            dir,
            store,
            writer,
            bytes,
            stored,
            record,
            durable,
        }
    }

    #[tokio::test]
    async fn a_record_is_never_durable_before_its_block() {
        for (size, is_large) in [(10, false), (300_000, true)] {
            let Uploaded {
                dir,
                store,
                mut writer,
                bytes,
                stored,
                record,
                durable,
            } = uploaded(size).await;
            // The power fails after a commit of the first request alone, the shortest prefix.
            let first = writer.requests.try_recv().unwrap();
            let batch = if is_large {
                vec![first]
            } else {
                writer.gather(first)
            };
            writer.write(batch);
            assert!(gossip_cdn_protocol::Store::holds(&store, stored.hash).unwrap());
            assert_eq!(store.blob(blob(1)).unwrap().is_none(), is_large);
            store.close();
            start(writer).join().unwrap().unwrap();
            assert_eq!(durable.await.unwrap(), Ok(()));
            drop(stored);
            drop(store);
            let opened = Fixture::at(dir).unwrap();
            assert_eq!(opened.store.blob(blob(1)).unwrap(), Some(record));
            assert_eq!(opened.bytes(ContentHash::of(&bytes)), Some(bytes));
        }
    }

    #[tokio::test]
    async fn a_block_and_its_record_come_back_from_two_records_of_the_journal() {
        let Uploaded {
            dir,
            store: _store,
            mut writer,
            bytes,
            stored,
            record,
            durable,
        } = uploaded(300_000).await;
        let mut crashes = Vec::new();
        for _ in 0..2 {
            let request = writer.requests.try_recv().unwrap();
            writer.write(vec![request]);
            let copy = tempfile::tempdir().unwrap();
            copy_dir(dir.path(), copy.path());
            crashes.push(Fixture::at(copy).unwrap());
        }
        assert_eq!(
            (
                durable.await.unwrap(),
                writer.committer.journal.bodies().unwrap().len()
            ),
            (Ok(()), 3)
        );
        assert_eq!(crashes[0].bytes(stored.hash), None, "nobody claimed it");
        assert!(crashes[0].files("blocks").is_empty());
        assert_eq!(
            (
                crashes[1].bytes(stored.hash),
                crashes[1].store.blob(blob(1)).unwrap()
            ),
            (Some(bytes), Some(record))
        );
    }

    #[tokio::test]
    async fn a_block_goes_with_its_record_whoever_lets_go_of_it() {
        for size in [10, 300_000] {
            let Uploaded {
                dir: _dir,
                store,
                mut writer,
                bytes,
                stored,
                record,
                durable,
            } = uploaded(size).await;
            // As after an error that ended the core: nothing waits for the write any more.
            drop(stored);
            drop(durable);
            let head = writer.requests.try_recv().unwrap();
            let batch = writer.gather(head);
            writer.write(batch);
            assert_eq!(store.blob(blob(1)).unwrap(), Some(record));
            assert!(
                super::super::fixture::bytes(&store, ContentHash::of(&bytes)) == Some(bytes),
                "{size}"
            );
        }
    }

    #[tokio::test]
    async fn a_small_upload_is_one_record_of_the_journal_and_no_commit_of_the_database() {
        let Uploaded {
            dir,
            store,
            mut writer,
            bytes,
            stored,
            record,
            durable,
        } = uploaded(10).await;
        assert!(
            !gossip_cdn_protocol::Store::holds(&store, stored.hash).unwrap(),
            "it waits for its record"
        );
        let database = std::fs::read(dir.path().join("store.redb")).unwrap();
        let head = writer.requests.try_recv().unwrap();
        let batch = writer.gather(head);
        assert!(matches!(&batch[..], [Request::Persist(_, blocks, _)] if blocks.len() == 1));
        writer.write(batch);
        assert_eq!(
            (
                durable.await.unwrap(),
                writer.committer.journal.bodies().unwrap().len()
            ),
            (Ok(()), 2)
        );
        assert!(std::fs::read(dir.path().join("store.redb")).unwrap() == database);
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        let crashed = Fixture::at(copy).unwrap();
        for store in [&store, &crashed.store] {
            assert_eq!(store.blob(blob(1)).unwrap(), Some(record.clone()));
            assert_eq!(
                super::super::fixture::bytes(store, stored.hash),
                Some(bytes.clone())
            );
        }
        writer.committer.checkpoint().unwrap();
        assert!(writer.committer.journal.bodies().unwrap().is_empty() && store.commits() == 3);
        assert_eq!(
            (store.blob(blob(1)).unwrap(), store.usage()),
            (Some(record), crashed.store.usage())
        );
    }

    /// Queues uploads of 60,000 bytes each, with their records.
    async fn queue_uploads(
        store: &Store,
        numbers: std::ops::Range<u8>,
    ) -> Vec<(Vec<u8>, super::super::Stored)> {
        let mut uploads = Vec::new();
        for n in numbers {
            let bytes = noise(60_000, n);
            let mut upload = store.upload();
            upload.write(bytes.clone().into()).await.unwrap();
            let stored = upload.finish().await.unwrap();
            let record = write(&Record::default(), 1, 5, content(&bytes, None));
            drop(store.persist(persist(&[(blob(n.into()), &record)])).await);
            uploads.push((bytes, stored));
        }
        uploads
    }

    /// Writes everything that is queued, in batches.
    fn write_queued(writer: &mut Writer) {
        while let Ok(head) = writer.requests.try_recv() {
            let batch = writer.gather(head);
            writer.write(batch);
        }
    }

    #[tokio::test]
    async fn the_tables_take_a_full_half_of_the_journal_while_later_batches_go_into_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        // Block writes to the tables, as if their commit took long.
        let held = store.shared.database.begin_write().unwrap();
        let mut uploads = Vec::new();
        for n in 0..16 {
            uploads.extend(queue_uploads(&store, n * 10..(n + 1) * 10).await);
            write_queued(&mut writer);
        }
        assert!(
            writer.committer.journal.has_full_half() && store.commits() == 17,
            "they did not wait"
        );
        let crashes = [(); 2].map(|()| tempfile::tempdir().unwrap());
        copy_dir(dir.path(), crashes[0].path());
        drop(held);
        writer.committer.await_checkpoint().unwrap();
        copy_dir(dir.path(), crashes[1].path());
        assert!(!writer.committer.journal.has_full_half() && !writer.committer.journal.is_empty());
        for crashed in crashes.map(|crash| Fixture::at(crash).unwrap()) {
            for store in [&store, &crashed.store] {
                assert_eq!((store.usage().live_blobs, store.usage().blocks), (160, 160));
                for (n, (bytes, stored)) in (0..).zip(&uploads) {
                    assert!(
                        super::super::fixture::bytes(store, stored.hash).as_ref() == Some(bytes)
                    );
                    assert!(store.blob(blob(n)).unwrap().is_some());
                }
            }
        }
    }

    #[tokio::test]
    async fn what_is_longer_than_half_of_the_journal_goes_into_the_tables_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut writer) = Store::open(dir.path(), options()).unwrap();
        drop(
            store
                .persist(persist(&[(
                    blob(1),
                    &write(&Record::default(), 1, 5, content(b"a", None)),
                )]))
                .await,
        );
        write_queued(&mut writer);
        let name = "n".repeat(3 << 20);
        let record = write(&Record::default(), 1, 5, content(b"a", Some(&name)));
        let durable = store
            .persist(persist(&[(blob(2), &record), (blob(3), &record)]))
            .await;
        write_queued(&mut writer);
        assert_eq!(
            (durable.await.unwrap(), writer.committer.journal.is_empty()),
            (Ok(()), true)
        );
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        for store in [&store, &Fixture::at(copy).unwrap().store] {
            assert_eq!(
                (
                    store.blob(blob(2)).unwrap().as_ref(),
                    store.usage().live_blobs
                ),
                (Some(&record), 3)
            );
        }
    }

    #[tokio::test]
    async fn near_the_reserve_of_the_disk_the_journal_keeps_nothing_for_later() {
        for (reserve, is_kept) in [(0, true), (u64::MAX, false)] {
            let dir = tempfile::tempdir().unwrap();
            let options = super::super::Options {
                reserve: super::super::Reserve::Bytes(reserve),
                ..options()
            };
            let (store, mut writer) = Store::open(dir.path(), options).unwrap();
            join(&store, &mut writer).await;
            keep(&store, 1).await;
            write_queued(&mut writer);
            // Rows that arrived while the tables took earlier ones are due when the tables have
            // those.
            writer.committer.await_checkpoint().unwrap();
            writer.write(vec![Request::Wake]);
            writer.committer.await_checkpoint().unwrap();
            assert_eq!(!writer.committer.journal.is_empty(), is_kept);
        }
    }

    #[tokio::test]
    async fn the_rows_of_what_is_unlinked_are_gone_on_disk_first() {
        let Uploaded {
            dir,
            store,
            mut writer,
            stored,
            record,
            ..
        } = uploaded(300_000).await;
        let head = writer.requests.try_recv().unwrap();
        let batch = writer.gather(head);
        writer.write(batch);
        drop(stored);
        let deleted = write(&record, 1, 6, Content::Tombstone);
        drop(store.persist(persist(&[(blob(1), &deleted)])).await);
        let head = writer.requests.try_recv().unwrap();
        writer.write(vec![head]);
        assert!(files(&dir.path().join("blocks")).is_empty());
        let copy = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), copy.path());
        let crashed = Fixture::at(copy).unwrap();
        assert_eq!(crashed.store.blob(blob(1)).unwrap(), Some(deleted));
        assert_eq!(crashed.store.usage(), store.usage());
    }
}
