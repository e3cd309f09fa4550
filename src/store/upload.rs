//! Streams one block of an upload from a client to disk. Its length and hash are not known in
//! advance.
//!
//! 1. Memory use is constant: one buffer fills while the previous one is hashed and written on the
//!    blocking pool. Buffers above [`SMALL_BUFFER`] are lent from a budget that all uploads share,
//!    for at most [`MAX_LOAN`]. So an upload that stalls keeps only a small buffer, and one that
//!    finds the budget used up writes small buffers.
//! 2. An upload that fails or is dropped leaves nothing behind.
//! 3. After [`Upload::finish`], the caller writes the blob's record (metadata). The record never
//!    becomes durable before the block (content). A small block is stored in the same commit as
//!    the record, or in an earlier commit. A large block is a file, which is synced with fsync
//!    before `finish` returns.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gossip_cdn_protocol::{Block, ContentHash, StoreError};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::blocks::guards::BlockGuard;
use super::blocks::tree::GROUP;
use super::blocks::writer::aligned::AlignedBuffer;
use super::blocks::writer::{Appender, run_to_end};
use super::writer::queue::{BlockRow, Request};
use super::{Booking, Generation, INLINE_MAX, Shared, Store};

/// Most bytes that are buffered before they are written at once.
const BUFFER: usize = 1 << 20;
/// The bytes that every upload may buffer without a loan.
const SMALL_BUFFER: usize = 64 << 10;
const _: () = assert!(SMALL_BUFFER > INLINE_MAX && SMALL_BUFFER.is_multiple_of(GROUP));
/// Most bytes of the larger buffers of all uploads. Sixteen fast uploads can each fill one buffer
/// and write another.
pub(super) const BUFFER_BUDGET: usize = 32 * BUFFER;
/// How long a larger buffer waits for its client. A guess: one more write a second costs a slow
/// upload nothing.
const MAX_LOAN: Duration = Duration::from_secs(1);

/// A stored block. It is kept at least until its guard is dropped.
#[derive(Debug)]
pub struct Stored {
    /// Its BLAKE3 hash.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
    /// The generation in which it was stored. A record may name it only in this generation: if the
    /// store fails, it may be lost.
    pub generation: Generation,
    /// Hold this until the record that names the block is committed, or is given up.
    pub guard: BlockGuard,
}

impl Stored {
    /// Its hash and its size.
    pub fn block(&self) -> Block {
        Block {
            hash: self.hash,
            size: self.size,
        }
    }
}

/// Sees all bytes of an upload in their order. It is called on the blocking pool, unless they are
/// few.
pub type Observer = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// An upload from a client.
pub struct Upload {
    shared: Arc<Shared>,
    observer: Option<Observer>,
    size: u64,
    /// The last bytes that arrived, at most a buffer.
    buffered: AlignedBuffer,
    /// Lets `buffered` grow beyond [`SMALL_BUFFER`].
    loan: Option<Loan>,
    /// Whether the buffer before was a full one.
    is_fast: bool,
    booking: Booking,
    /// The bytes that it has booked.
    booked: u64,
    /// Writes the earlier buffers. `None` if there are none.
    appender: Option<Appender>,
}

/// A share of [`BUFFER_BUDGET`].
struct Loan {
    /// One permit for each byte of the buffer.
    bytes: OwnedSemaphorePermit,
    until: Instant,
}

/// A buffer that is complete. It counts against [`BUFFER_BUDGET`] for as long as anything uses it.
struct FullBuffer {
    bytes: AlignedBuffer,
    _loan: Option<Loan>,
}

impl AsRef<[u8]> for FullBuffer {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl Store {
    /// Begins an upload from a client.
    pub fn upload(&self) -> Upload {
        let shared = Arc::clone(&self.shared);
        let booking = Booking::new(&self.shared);
        Upload {
            shared,
            observer: None,
            size: 0,
            buffered: AlignedBuffer::default(),
            loan: None,
            is_fast: false,
            booking,
            booked: 0,
            appender: None,
        }
    }

    /// Uses a stored block in place of an upload of the same bytes. Returns `None` if this node
    /// does not store that block.
    pub async fn reuse(&self, block: Block) -> Result<Option<Stored>, StoreError> {
        let Block { hash, size } = block;
        // Guard the block first, so that it is not deleted after the lookup.
        let stored = Stored {
            hash,
            size,
            generation: self.generation(),
            guard: self.guard(hash).await,
        };
        let is_here = self
            .block(hash)?
            .is_some_and(|reader| reader.size() == size);
        Ok(is_here.then_some(stored))
    }

    /// Queues the bytes of a small upload for the writer now. They normally wait in memory for the
    /// commit of their record, but some writes succeed without a new record.
    pub async fn save_ahead(&self, hash: ContentHash) -> Result<(), StoreError> {
        if let Some(bytes) = self.shared.guards.peek_waiting(hash) {
            let row = BlockRow::small(&self.shared, hash, bytes);
            self.shared.queue.send(Request::Block(row, None)).await?;
        }
        Ok(())
    }
}

impl Upload {
    /// Shows the bytes to an observer, which may compute further digests of them.
    #[must_use]
    pub fn observed_by(self, observer: Option<Observer>) -> Self {
        Self { observer, ..self }
    }

    /// Returns the number of bytes so far.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reserves space for the bytes so far and `bytes` more. If that fails with
    /// [`io::ErrorKind::StorageFull`], it may be tried again.
    pub async fn book(&mut self, bytes: u64) -> io::Result<()> {
        let more = (self.size + bytes).saturating_sub(self.booked);
        if more > 0 {
            self.booking.extend(more).await?;
            self.booked += more;
        }
        Ok(())
    }

    /// Takes the next bytes. Fails with [`io::ErrorKind::StorageFull`] if there is no room for
    /// them. After an error the upload can only be dropped.
    pub async fn write(&mut self, bytes: Bytes) -> io::Result<()> {
        self.book(bytes.len() as u64).await?;
        self.size += bytes.len() as u64;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            if self.buffered.len() == self.buffer_size() && !self.enlarge_buffer() {
                self.spill(self.buffered.len()).await?;
            }
            let (head, tail) =
                rest.split_at(rest.len().min(self.buffer_size() - self.buffered.len()));
            self.buffered.extend_from_slice(head);
            rest = tail;
        }
        Ok(())
    }

    /// Awaits `next`, which yields the client's next bytes. If the upload has borrowed a large
    /// buffer and the loan expires first, writes the buffered whole groups to the disk to free that
    /// memory. Fails like [`Self::write`].
    pub async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> io::Result<T> {
        let mut next = pin!(next);
        if let Some(loan) = &self.loan {
            if let Ok(next) = timeout_at(loan.until, &mut next).await {
                return Ok(next);
            }
            self.spill(self.buffered.len() / GROUP * GROUP).await?;
        }
        Ok(next.await)
    }

    fn buffer_size(&self) -> usize {
        self.loan
            .as_ref()
            .map_or(SMALL_BUFFER, |loan| loan.bytes.num_permits())
    }

    /// Borrows a larger buffer from the shared budget. Returns false if the buffer has its greatest
    /// size already, or if the budget is used up.
    fn enlarge_buffer(&mut self) -> bool {
        // A client that has filled a whole buffer before gets the largest one at once.
        let size = if self.is_fast {
            BUFFER
        } else {
            BUFFER.min(2 * self.buffer_size())
        };
        if size <= self.buffer_size() {
            return false;
        }
        let Ok(permits) = u32::try_from(size) else {
            return false;
        };
        let Ok(bytes) = Arc::clone(&self.shared.buffer_budget).try_acquire_many_owned(permits)
        else {
            return false;
        };

        // A larger loan does not extend the time.
        let until = match &self.loan {
            Some(loan) => loan.until,
            None => Instant::now() + MAX_LOAN,
        };
        self.loan = Some(Loan { bytes, until });
        self.buffered.enlarge(size);
        true
    }

    /// Passes the first `length` buffered bytes to the writer of the block's file, once that has
    /// written the previous buffer. Except at the end of the block, `length` must be a multiple of
    /// the 16 KiB group, so that the next write begins at a page boundary.
    async fn spill(&mut self, length: usize) -> io::Result<()> {
        let rest = self.buffered.split_off(length);
        let buffer = Bytes::from_owner(FullBuffer {
            bytes: std::mem::replace(&mut self.buffered, rest),
            _loan: self.loan.take(),
        });
        self.is_fast = length == BUFFER;
        if let Some(appender) = &mut self.appender {
            return appender.append(buffer).await;
        }
        let observer = self.observer.clone();
        self.appender = Some(Appender::start(
            &self.shared,
            length as u64,
            buffer,
            observer,
        ));
        Ok(())
    }

    /// Ends the upload. A large block's file becomes durable and its row is queued. A small
    /// block waits for its record.
    pub async fn finish(mut self) -> io::Result<Stored> {
        if self.size > INLINE_MAX as u64 {
            self.spill(self.buffered.len()).await?;
        }
        let Self {
            shared,
            observer,
            buffered,
            size,
            appender,
            booking,
            ..
        } = self;
        if let Some(appender) = appender {
            return run_to_end(finish_file(shared, appender, booking)).await?;
        }

        shared.require_room(size)?;
        // This frees the spare capacity, because the bytes stay in memory until the next
        // checkpoint.
        let bytes = buffered.into_vec();
        let hash = ContentHash::of(&bytes);
        if let Some(observer) = observer {
            observer(&bytes);
        }
        let guard = BlockGuard::new(&shared, hash).with(booking);
        let generation = shared.generation();
        // If too many small blocks are waiting for their records, this one is queued at once.
        if let Err(bytes) = shared.guards.await_record(hash, bytes.into()) {
            let row = BlockRow::small(&shared, hash, bytes);
            shared
                .queue
                .send(Request::Block(row, None))
                .await
                .map_err(io::Error::other)?;
        }
        Ok(Stored {
            hash,
            size,
            generation,
            guard,
        })
    }
}

/// Makes the file of a large block durable, queues its row, and guards the block.
async fn finish_file(
    shared: Arc<Shared>,
    appender: Appender,
    booking: Booking,
) -> io::Result<Stored> {
    // If the store is reopened from now on, the file may be swept away.
    let generation = shared.generation();
    let row = appender.finish().await?.with(booking);
    let stored = Stored {
        hash: row.hash,
        size: row.size,
        generation,
        guard: BlockGuard::new(&shared, row.hash),
    };
    let queueing = shared.queue.send(Request::Block(row, None));
    queueing.await.map_err(io::Error::other)?;
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Record, Store as _};

    use super::super::fixture::{Fixture, blob, content, noise, options, write};
    use super::super::{BlockReader, Reserve, Store};
    use super::*;

    #[tokio::test]
    async fn blocks_of_every_size_read_back_also_after_a_crash() {
        let fixture = Fixture::new();
        let sizes = [
            0,
            1,
            INLINE_MAX,
            INLINE_MAX + 1,
            BUFFER - 1,
            BUFFER,
            BUFFER + 1,
            3 * BUFFER + 77,
        ];
        let mut blocks = Vec::new();
        for (n, size) in (1..).zip(sizes) {
            let bytes = noise(size, n);
            let stored = fixture.upload(&bytes).await;
            assert_eq!(
                (stored.hash, stored.size),
                (ContentHash::of(&bytes), size as u64)
            );
            let record = write(&Record::default(), 1, 5, content(&bytes, None));
            fixture.persist(&[(blob(u128::from(n)), &record)]).await;
            blocks.push(bytes);
        }
        let crashed = fixture.after_a_crash();
        for store in [&fixture, &crashed] {
            for bytes in &blocks {
                let hash = ContentHash::of(bytes);
                assert!(store.store.holds(hash).unwrap());
                assert!(store.bytes(hash).as_ref() == Some(bytes), "{}", bytes.len());
                let inline = matches!(
                    store.store.block(hash).unwrap(),
                    Some(BlockReader::Inline(_))
                );
                assert_eq!(inline, bytes.len() <= INLINE_MAX);
            }
        }
        assert!(fixture.files("tmp").is_empty());
        assert_eq!(fixture.files("blocks").len(), 5);
    }

    #[tokio::test]
    async fn an_observer_sees_every_byte_once_and_in_order() {
        let fixture = Fixture::new();
        for size in [0, 5, INLINE_MAX + 1, 3 * BUFFER + 77] {
            let bytes = noise(size, 1);
            let seen = Arc::new(parking_lot::Mutex::new(Vec::new()));
            let sink = Arc::clone(&seen);
            let mut upload = fixture
                .store
                .upload()
                .observed_by(Some(Arc::new(move |bytes| {
                    sink.lock().extend_from_slice(bytes)
                })));
            upload.write(bytes.clone().into()).await.unwrap();
            upload.finish().await.unwrap();
            assert!(*seen.lock() == bytes, "{size}");
        }
    }

    /// Finishes an upload, and checks that the store has these bytes, with a tree only if they need
    /// one.
    async fn assert_stored(fixture: &Fixture, upload: Upload, bytes: &[u8]) {
        let stored = upload.finish().await.unwrap();
        assert_eq!(stored.hash, ContentHash::of(bytes));
        fixture
            .persist(&[(
                blob(1),
                &write(&Record::default(), 1, 5, content(bytes, None)),
            )])
            .await;
        assert!(fixture.after_a_crash().bytes(stored.hash).as_deref() == Some(bytes));
        let files = fixture.files("blocks");
        assert_eq!(files.len(), 1);
        assert_eq!(
            files[0].metadata().unwrap().len() > stored.size,
            bytes.len() > BUFFER
        );
    }

    #[tokio::test]
    async fn an_upload_writes_small_buffers_while_the_budget_is_used_up() {
        for size in [SMALL_BUFFER + 1, BUFFER, BUFFER + 1] {
            let fixture = Fixture::new();
            let bytes = noise(size, 1);
            fixture
                .store
                .shared
                .buffer_budget
                .forget_permits(BUFFER_BUDGET);
            let mut upload = fixture.store.upload();
            upload.write(bytes.clone().into()).await.unwrap();
            assert!(upload.buffered.capacity() <= SMALL_BUFFER);
            assert_stored(&fixture, upload, &bytes).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_that_waits_for_its_client_gives_its_buffer_back() {
        for (burst, size) in [
            (900_000, 900_001),
            (8 * GROUP, 8 * GROUP),
            (900_000, 3 * BUFFER),
        ] {
            let fixture = Fixture::new();
            let bytes = noise(size, 1);
            let mut upload = fixture.store.upload();
            upload.write(bytes[..burst].to_vec().into()).await.unwrap();
            assert_eq!(upload.buffered.len(), burst);
            upload
                .wait_for(tokio::time::sleep(2 * MAX_LOAN))
                .await
                .unwrap();
            assert!(upload.buffered.capacity() < GROUP);
            assert_eq!(
                fixture.store.shared.buffer_budget.available_permits(),
                BUFFER_BUDGET
            );
            upload.write(bytes[burst..].to_vec().into()).await.unwrap();
            assert_stored(&fixture, upload, &bytes).await;
        }
    }

    #[tokio::test]
    async fn an_upload_that_is_saved_ahead_fills_a_record_that_was_here_before() {
        let fixture = Fixture::new();
        fixture
            .persist(&[(
                blob(1),
                &write(&Record::default(), 1, 5, content(b"lock", None)),
            )])
            .await;
        let stored = fixture.upload(b"lock").await;
        fixture.store.save_ahead(stored.hash).await.unwrap();
        fixture
            .persist(&[(
                blob(2),
                &write(&Record::default(), 1, 6, content(b"other", None)),
            )])
            .await;
        assert!(fixture.after_a_crash().store.holds(stored.hash).unwrap());
    }

    #[tokio::test]
    async fn a_dropped_upload_leaves_nothing() {
        let fixture = Fixture::new();
        let mut upload = fixture.store.upload();
        for _ in 0..4 {
            upload.write(noise(BUFFER, 1).into()).await.unwrap();
        }
        assert_eq!(fixture.files("tmp").len(), 1);
        upload.appender.take().unwrap().abandon().await;
        drop(upload);
        assert!(fixture.files("tmp").is_empty() && fixture.files("blocks").is_empty());
        assert_eq!(fixture.store.usage().blocks, 0);
    }

    #[tokio::test]
    async fn an_upload_whose_record_never_comes_is_collected_when_its_pin_goes() {
        for size in [10, 100_000] {
            let fixture = Fixture::new();
            let stored = fixture.upload(&noise(size, 1)).await;
            fixture.drain().await;
            let is_large = size > INLINE_MAX;
            assert_eq!(
                fixture.store.usage().block_bytes,
                if is_large { size as u64 } else { 0 },
                "a small one only waits"
            );
            let hash = stored.hash;
            drop(stored);
            fixture.drain().await;
            assert!(fixture.bytes(hash).is_none());
            assert_eq!(fixture.store.usage(), super::super::Usage::default());
            assert!(fixture.files("blocks").is_empty());
        }
    }

    #[tokio::test]
    async fn the_reserve_of_the_disk_is_not_touched() {
        let dir = tempfile::tempdir().unwrap();
        let options = super::super::Options {
            reserve: Reserve::Bytes(u64::MAX),
            ..options()
        };
        let (store, _writer) = Store::open(dir.path(), options).unwrap();
        assert!(!store.room_for(1).unwrap());
        let mut upload = store.upload();
        upload.write(noise(2 * BUFFER, 1).into()).await.unwrap();
        let full = upload.write(noise(BUFFER, 2).into()).await.unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        assert!(
            upload.finish().await.is_err(),
            "a failed upload is not finished"
        );
        for size in [1, INLINE_MAX + 1, BUFFER + 1] {
            let mut upload = store.upload();
            upload.write(noise(size, 1).into()).await.unwrap();
            assert_eq!(
                upload.finish().await.unwrap_err().kind(),
                io::ErrorKind::StorageFull
            );
        }
        assert!(super::super::fixture::files(&dir.path().join("tmp")).is_empty());
    }

    #[tokio::test]
    async fn the_same_bytes_uploaded_twice_are_stored_once() {
        let fixture = Fixture::new();
        let bytes = noise(200_000, 1);
        let one = fixture.upload(&bytes).await;
        let two = fixture.upload(&bytes).await;
        let record = write(&Record::default(), 1, 5, content(&bytes, None));
        fixture.persist(&[(blob(1), &record)]).await;
        drop((one, two));
        fixture.drain().await;
        assert_eq!(
            (fixture.store.usage().blocks, fixture.files("blocks").len()),
            (1, 1)
        );
        assert!(fixture.bytes(ContentHash::of(&bytes)) == Some(bytes));
    }
}
