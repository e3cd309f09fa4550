//! Takes the bytes of one block from a client or a peer. Its length and hash need not be known in
//! advance.
//!
//! 1. One buffer fills while the previous one is hashed and written on the blocking pool. A large
//!    buffer is lent for at most [`MAX_LOAN`] (`buffers`). So an upload that stalls keeps only a
//!    small buffer, and one that finds the budget used up writes small buffers.
//! 2. A block that is to be pushed to other nodes stays in memory ([`Staging`]). If it is too large
//!    or too slow for that, or the memory is used up, it waits in a file that is not synced.
//! 3. An upload that fails or is dropped leaves nothing behind.
//! 4. After [`Upload::finish`], the caller writes the blob's record (metadata). The record never
//!    becomes durable before the block (content). A small block is stored in the same commit as
//!    the record, or in an earlier commit. A large block is a file, which is synced with fsync
//!    before `finish` returns.
//!
//! | module | contents |
//! |---|---|
//! | `buffers` | the memory of all uploads |
//! | `complete` | a block that has arrived, and how it is stored |
//! | `staged` | the blocks that wait to be pushed or stored |
//! | `encoding` | computes and checks the shards of a staged block |
//! | `outgoing` | the bytes that this node pushes |
//! | `pushed` | the bytes that other nodes push |

pub(crate) mod buffers;
mod complete;
mod encoding;
mod outgoing;
#[cfg(test)]
mod push_tests;
pub(crate) mod pushed;
pub(crate) mod staged;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gossip_cdn_protocol::{Block, ContentHash, StoreError};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use self::buffers::{BUFFER, SMALL_BUFFER};
use self::complete::{Complete, Content};
pub use self::outgoing::{PushSource, PushedBytes};
pub use self::pushed::{ExpectedPush, Pushed, pushed_length};
pub use self::staged::Staged;
use super::blocks::guards::BlockGuard;
use super::blocks::tree::GROUP;
use super::blocks::writer::Appender;
use super::blocks::writer::aligned::AlignedBuffer;
use super::writer::queue::{BlockRow, Request};
use super::{Booking, Generation, INLINE_MAX, Shared, Store};

/// How long a larger buffer waits for its client. A guess: one more write a second costs a slow
/// upload nothing.
const MAX_LOAN: Duration = Duration::from_secs(1);
/// Most buffers of a block that stay in memory: twice those of a usual block.
const MAX_STAGED_BUFFERS: usize = 32;
/// How long the first buffers of a block wait in memory for its last one. A guess: a slower client
/// hardly notices a file.
const MAX_STAGING: Duration = Duration::from_secs(5);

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

/// Where the bytes of a large upload go while they arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Staging {
    /// To a file, because they will not be pushed.
    InFile,
    /// To memory, because this node may not have to keep them.
    InMemory,
    /// To both, because they will be pushed and kept.
    InMemoryAndFile,
}

/// An upload of one block.
pub struct Upload {
    shared: Arc<Shared>,
    size: u64,
    /// The last bytes that arrived, at most a buffer.
    buffered: AlignedBuffer,
    /// Lets `buffered` grow beyond [`SMALL_BUFFER`].
    loan: Option<Loan>,
    /// Whether the previous buffer had [`BUFFER`] bytes.
    has_filled_largest_buffer: bool,
    booking: Booking,
    /// The bytes that it has booked.
    booked: u64,
    /// Hashes the earlier buffers, and writes them if there is a file. `None` if there are none.
    appender: Option<Appender>,
    /// Where the earlier buffers are. It ends as [`Staging::InFile`] if memory will not do.
    staging: Staging,
    /// The earlier buffers, while they stay in memory.
    staged: Vec<Bytes>,
    /// Until when they may stay there.
    staged_until: Option<Instant>,
}

/// A share of one of the budgets.
struct Loan {
    /// One permit for each byte of the buffer.
    bytes: OwnedSemaphorePermit,
    until: Instant,
}

impl Store {
    /// Begins an upload that goes to a file.
    pub fn upload(&self) -> Upload {
        self.upload_with(Staging::InFile)
    }

    /// Begins the upload of a whole copy or a shard of a `block` whose hash is known.
    pub fn upload_piece(&self, block: ContentHash, staging: Staging) -> Upload {
        Upload::of_piece(&self.shared, block, staging)
    }

    /// Begins an upload that may be pushed to other nodes.
    pub fn upload_with(&self, staging: Staging) -> Upload {
        Upload::new(&self.shared, staging)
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
    fn new(shared: &Arc<Shared>, staging: Staging) -> Self {
        Self {
            shared: Arc::clone(shared),
            size: 0,
            buffered: AlignedBuffer::default(),
            loan: None,
            has_filled_largest_buffer: false,
            booking: Booking::new(shared),
            booked: 0,
            appender: None,
            staging,
            staged: Vec::new(),
            staged_until: None,
        }
    }

    /// Begins the upload of a whole copy or a shard of `block`. Its reservation counts as a restore
    /// if that block is being restored from the trash.
    fn of_piece(shared: &Arc<Shared>, block: ContentHash, staging: Staging) -> Self {
        Self {
            booking: Booking::for_block(shared, block),
            ..Self::new(shared, staging)
        }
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
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            if self.buffered.len() + rest.len() > self.buffer_size() {
                self.enlarge_buffer();
            }
            let room = self.buffer_size() - self.buffered.len();
            if room == 0 {
                self.spill(self.buffered.len()).await?;
                continue;
            }
            let (head, tail) = rest.split_at(rest.len().min(room));
            self.buffered.extend_from_slice(head);
            self.size += head.len() as u64;
            rest = tail;
        }
        Ok(())
    }

    /// Awaits `next`, which yields the client's next bytes. If the upload has borrowed memory and
    /// its time runs out first, writes the whole groups so far to the disk to free that memory.
    /// Fails like [`Self::write`].
    pub async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> io::Result<T> {
        let mut next = pin!(next);
        let deadlines = [self.loan.as_ref().map(|loan| loan.until), self.staged_until];
        if let Some(deadline) = deadlines.into_iter().flatten().min() {
            if let Ok(next) = timeout_at(deadline, &mut next).await {
                return Ok(next);
            }
            self.leave_memory().await?;
            // Only whole groups can be written. The rest fits into a small buffer.
            self.spill(self.buffered.len() / GROUP * GROUP).await?;
        }
        Ok(next.await)
    }

    fn buffer_size(&self) -> usize {
        self.loan
            .as_ref()
            .map_or(SMALL_BUFFER, |loan| loan.bytes.num_permits())
    }

    /// Replaces the buffer by a larger one, which it borrows from a budget. The new one also has
    /// room for the bytes that are booked and yet to come, but has at most [`BUFFER`] bytes. Does
    /// nothing if the present buffer is as large, or the budget is used up.
    fn enlarge_buffer(&mut self) {
        let yet_to_come = usize::try_from(self.booked - self.size).unwrap_or(BUFFER);
        let size = if self.has_filled_largest_buffer {
            BUFFER
        } else {
            let needed = self.buffered.len() + yet_to_come.min(BUFFER);
            BUFFER.min(needed.next_power_of_two())
        };
        let buffers = &self.shared.buffers;
        let budget = match self.staging {
            Staging::InFile => &buffers.streaming,
            Staging::InMemory | Staging::InMemoryAndFile => &buffers.staging,
        };
        if size > self.buffer_size()
            && let Ok(permits) = u32::try_from(size)
            && let Ok(bytes) = Arc::clone(budget).try_acquire_many_owned(permits)
        {
            // A larger loan does not extend the time.
            let until = match &self.loan {
                Some(loan) => loan.until,
                None => Instant::now() + MAX_LOAN,
            };
            self.loan = Some(Loan { bytes, until });
            let mut larger = buffers.take(size);
            larger.extend_from_slice(self.buffered.as_ref());
            self.buffered = larger;
        }
    }

    /// Passes the first `length` buffered bytes to the appender, before the end of the block.
    /// `length` must be a multiple of the 16 KiB group, so that the next write begins at a page
    /// boundary.
    ///
    /// The block stops being kept in memory if it has too many buffers, or if this one is not full:
    /// [`Content::Memory`] needs full buffers.
    async fn spill(&mut self, length: usize) -> io::Result<()> {
        if length < BUFFER || self.staged.len() + 1 >= MAX_STAGED_BUFFERS {
            self.leave_memory().await?;
        }
        self.pass_on(length).await
    }

    /// Stops keeping the block in memory, and writes the buffers that have no file yet.
    async fn leave_memory(&mut self) -> io::Result<()> {
        let staged = std::mem::take(&mut self.staged);
        self.staged_until = None;
        let lacks_file = self.staging == Staging::InMemory;
        self.staging = Staging::InFile;
        match &mut self.appender {
            Some(appender) if lacks_file => appender.begin_file(staged).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Passes the first `length` buffered bytes to the appender, once that has finished with the
    /// previous buffer. The first call starts the appender. If the block is kept in memory, the
    /// bytes also stay in `staged`.
    async fn pass_on(&mut self, length: usize) -> io::Result<()> {
        let rest = self.buffered.split_off(length);
        let full = std::mem::replace(&mut self.buffered, rest);
        let loan = self.loan.take().map(|loan| loan.bytes);
        let buffer = self.shared.buffers.share(full, loan);
        self.has_filled_largest_buffer = length == BUFFER;
        if self.staging != Staging::InFile {
            self.staged.push(buffer.clone());
            self.staged_until
                .get_or_insert_with(|| Instant::now() + MAX_STAGING);
        }

        if let Some(appender) = &mut self.appender {
            return appender.append(buffer).await;
        }
        self.appender = Some(if self.staging == Staging::InMemory {
            Appender::start_without_file(&self.shared, buffer)
        } else {
            Appender::start(&self.shared, length as u64, buffer)
        });
        Ok(())
    }

    /// Ends the upload, and computes the hash of its block. Does not store the block.
    async fn complete(mut self) -> io::Result<Complete> {
        // Only a block that is too large for the database gets an appender.
        if self.size > INLINE_MAX as u64 {
            self.pass_on(self.buffered.len()).await?;
        }
        let generation = self.shared.generation();
        // A block that is in memory is read from there, even if it has a file too.
        let (hash, content, hashed) = match self.appender {
            Some(appender) => {
                let hashed = appender.hash().await?;
                let content = match hashed.file() {
                    Some(file) if self.staging == Staging::InFile => Content::File(file),
                    Some(_) | None => Content::Memory(self.staged.into()),
                };
                (hashed.hash, content, Some(hashed))
            }
            None => {
                self.shared.require_room(self.size)?;
                // A small block stays in memory until the next checkpoint, so it should not keep
                // the spare capacity of its buffer. `into_vec` frees that.
                let bytes = Bytes::from(self.buffered.into_vec());
                let hash = ContentHash::of(&bytes);
                (hash, Content::Memory([bytes].into()), None)
            }
        };
        Ok(Complete {
            shared: self.shared,
            block: Block {
                hash,
                size: self.size,
            },
            generation,
            booking: self.booking,
            content,
            hashed,
        })
    }

    /// Ends the upload, and stores its block. A large block's file becomes durable and its row is
    /// queued. A small block waits for its record.
    pub async fn finish(self) -> io::Result<Stored> {
        self.complete().await?.store().await
    }

    /// Ends the upload, without storing its block.
    pub async fn stage(self) -> io::Result<Staged> {
        Ok(Staged::new(self.complete().await?))
    }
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
                .buffers
                .streaming
                .forget_permits(buffers::STREAMING_BUDGET);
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
                fixture.store.shared.buffers.streaming.available_permits(),
                buffers::STREAMING_BUDGET
            );
            upload.write(bytes[burst..].to_vec().into()).await.unwrap();
            assert_stored(&fixture, upload, &bytes).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_staged_upload_that_stalls_moves_to_a_file() {
        for burst in [900_000, 2 * BUFFER + 5, 2 * BUFFER + 900_000] {
            let fixture = Fixture::new();
            let bytes = noise(4 * BUFFER, 1);
            let mut upload = fixture.store.upload_with(Staging::InMemory);
            upload.write(bytes[..burst].to_vec().into()).await.unwrap();
            assert!(fixture.files("tmp").is_empty());
            let stall = tokio::time::sleep(2 * MAX_STAGING);
            upload.wait_for(stall).await.unwrap();
            let budget = &fixture.store.shared.buffers.staging;
            assert_eq!(budget.available_permits(), buffers::STAGING_BUDGET);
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
