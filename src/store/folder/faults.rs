//! Fault injection: tests make disk operations fail, either through the host of a simulated
//! machine, or through a plan for one store. Outside tests this module does nothing.

use std::fs::File;
use std::io;
use std::path::Path;

use gossip_cdn_platform::file::{Access, before_access};
#[cfg(test)]
pub(crate) use planned::Plan;

/// An operation that is about to be done to a file.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(not(test), expect(dead_code, reason = "only tests read the fields"))]
pub(crate) enum Operation<'a> {
    Read,
    Resize,
    Sync,
    /// The offset and the bytes.
    Write(u64, &'a [u8]),
}

/// The faults that a test planned.
#[derive(Debug, Clone, Default)]
pub(crate) struct Faults {
    #[cfg(test)]
    plan: std::sync::Arc<parking_lot::Mutex<Plan>>,
}

impl Faults {
    /// Called before every operation on `file`, which is at or below `path`. An error stands for
    /// the answer of the disk.
    pub(crate) fn inject(
        &self,
        path: &Path,
        file: &File,
        operation: Operation<'_>,
    ) -> io::Result<()> {
        let access = match operation {
            Operation::Read => Access::Read,
            Operation::Resize | Operation::Sync | Operation::Write(..) => Access::Write,
        };
        before_access(path, access)?;
        self.follow_plan(file, operation)
    }

    /// Only unit tests have a plan.
    #[cfg(not(test))]
    #[expect(
        clippy::unused_self,
        clippy::unnecessary_wraps,
        reason = "the signature must match the test version"
    )]
    fn follow_plan(&self, _: &File, _: Operation<'_>) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod planned {
    use std::os::unix::fs::{FileExt, MetadataExt};

    use super::{Faults, File, Operation, io};

    /// When and how the disk fails.
    #[derive(Debug, Default)]
    pub(crate) struct Plan {
        /// How many operations have changed a file or made it durable so far.
        pub(crate) count: u64,
        /// The number of the first such operation that fails, and how many fail.
        pub(crate) failing: Option<(u64, u64)>,
        /// Whether reads fail.
        pub(crate) unreadable: bool,
        /// The inode of each write so far.
        pub(crate) written: Vec<u64>,
        /// The inode of each sync so far.
        pub(crate) synced: Vec<u64>,
        /// The writes since the last sync: inode, offset, and the bytes that were there before.
        unsynced: Vec<(u64, u64, Vec<u8>)>,
    }

    impl Faults {
        pub(crate) fn plan(&self, change: impl FnOnce(&mut Plan)) {
            change(&mut self.plan.lock());
        }

        pub(crate) fn count(&self) -> u64 {
            self.plan.lock().count
        }

        /// Counts an operation, and fails it if the plan says so.
        ///
        /// A write that fails is half done. A sync that fails undoes the writes since the last
        /// sync, as on a system that gives up on them. Both need a file system in memory, where
        /// these tests keep their folders: a disk would refuse direct writes of less than a page.
        pub(super) fn follow_plan(&self, file: &File, operation: Operation<'_>) -> io::Result<()> {
            let mut plan = self.plan.lock();
            if let Operation::Read = operation {
                return if plan.unreadable {
                    Err(rustix::io::Errno::IO.into())
                } else {
                    Ok(())
                };
            }

            plan.count += 1;
            let fails = plan.failing.is_some_and(|(first, many)| {
                (first..first.saturating_add(many)).contains(&plan.count)
            });
            let inode = file.metadata()?.ino();
            match operation {
                Operation::Read | Operation::Resize => {}
                Operation::Write(offset, data) => {
                    plan.written.push(inode);
                    let before = read_padded(file, offset, data.len());
                    plan.unsynced.push((inode, offset, before));
                    if fails {
                        file.write_all_at(&data[..data.len() / 2], offset)?;
                    }
                }
                Operation::Sync => {
                    plan.synced.push(inode);
                    if fails {
                        for (written_inode, offset, before) in plan.unsynced.iter().rev() {
                            if *written_inode == inode {
                                file.write_all_at(before, *offset)?;
                            }
                        }
                    }
                    plan.unsynced
                        .retain(|(written_inode, ..)| *written_inode != inode);
                }
            }
            if fails { Err(fault()) } else { Ok(()) }
        }
    }

    /// Reads `length` bytes at `offset`, with zeros for those that cannot be read.
    fn read_padded(file: &File, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while let Ok(count @ 1..) = file.read_at(&mut bytes[filled..], offset + filled as u64) {
            filled += count;
        }
        bytes
    }

    fn fault() -> io::Error {
        io::Error::other("a fault as planned")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use gossip_cdn_platform::threads::Thread;
    use gossip_cdn_protocol::log::disk::{Founding, LogChange};
    use gossip_cdn_protocol::log::message::{Body, Channel, Frontier, Message, MessageId};
    use gossip_cdn_protocol::{ContentHash, Persist, Record, StoreError, WallTime};

    use super::*;
    use crate::fixture::{
        Fixture, blob, content, copy_dir, files, node, noise, options, persist, start, write,
    };
    use crate::journal::CAPACITY;
    use crate::{Pace, Scrubber, Store};

    /// A store on a disk that fails as planned, and the writes that it acknowledged.
    struct Tried {
        dir: tempfile::TempDir,
        faults: Faults,
        store: Store,
        writer: Thread<Result<(), StoreError>>,
        blobs: Vec<(u128, Vec<u8>)>,
        messages: u64,
        refused: usize,
    }

    fn message(sequence: u64) -> Message {
        let id = MessageId {
            sender: node(1),
            channel: Channel::Causal,
            sequence,
        };
        Message {
            id,
            frontier: Frontier::default(),
            media_type: "text/plain".into(),
            body: Body::of(vec![b'a'; 300]),
            sent: WallTime(7),
        }
    }

    /// A folder in memory if possible: the tests create many folders, and play the part of the disk
    /// themselves.
    fn folder() -> tempfile::TempDir {
        tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .unwrap()
    }

    impl Tried {
        fn new() -> Self {
            let dir = folder();
            let faults = Faults::default();
            let (store, writer) = Store::open_with(dir.path(), options(), faults.clone()).unwrap();
            Self {
                dir,
                faults,
                store,
                writer: start(writer),
                blobs: vec![],
                messages: 0,
                refused: 0,
            }
        }

        /// Uploads bytes, and persists the record that names them unless the store was reopened in
        /// between.
        async fn put(&mut self, n: u128, bytes: Vec<u8>) -> Result<(), String> {
            let mut upload = self.store.upload();
            upload
                .write(bytes.clone().into())
                .await
                .map_err(|error| error.to_string())?;
            let stored = upload.finish().await.map_err(|error| error.to_string())?;
            if stored.generation != self.store.generation() {
                return Err("another generation".into());
            }
            let record = write(&Record::default(), 1, 5, content(&bytes, None));
            self.change(persist(&[(blob(n), &record)])).await?;
            self.blobs.push((n, bytes));
            Ok(())
        }

        async fn say(&mut self) -> Result<(), String> {
            let mut change = Persist {
                log: vec![LogChange::Keep(message(self.messages + 1))],
                ..Persist::default()
            };
            if self.messages == 0 {
                change.log.insert(
                    0,
                    LogChange::Join(Founding {
                        id: uuid::Uuid::from_u128(1),
                        founder: node(1),
                        others: [None; 2],
                        descent: None,
                        began_empty: false,
                        time: WallTime(0),
                    }),
                );
                // This is too long for the journal, so the tables take everything at once.
                change.log.push(LogChange::Keep(Message {
                    body: Body::Base64(vec![0xff; CAPACITY / 2]),
                    ..message(1000)
                }));
            }
            self.change(change).await?;
            self.messages += 1;
            Ok(())
        }

        async fn change(&self, change: Persist) -> Result<(), String> {
            self.store
                .persist(change)
                .await
                .await
                .unwrap()
                .map_err(|fault| fault.0)
        }

        async fn step(&mut self, n: u128) -> Result<(), String> {
            match n % 4 {
                0 => self.put(n, noise(500, u8::try_from(n).unwrap())).await,
                // A file without a tree, and one with it.
                1 => {
                    self.put(
                        n,
                        noise(
                            if n % 8 == 1 { 100_000 } else { 1_100_000 },
                            u8::try_from(n).unwrap(),
                        ),
                    )
                    .await
                }
                _ => self.say().await,
            }
        }

        /// Checks that everything acknowledged reads back, with the disk as it is.
        fn check(&self, store: &Store) {
            for (n, bytes) in &self.blobs {
                let record = store.blob(blob(*n)).unwrap().unwrap();
                let hash = ContentHash::of(bytes);
                assert_eq!(
                    record.winner().unwrap().content.payload().unwrap().hash,
                    hash
                );
                assert!(crate::fixture::bytes(store, hash).as_ref() == Some(bytes));
            }
            for sequence in 1..=self.messages {
                assert!(
                    store
                        .log()
                        .unwrap()
                        .unwrap()
                        .find(message(sequence).id)
                        .unwrap()
                        .is_some(),
                    "{sequence}"
                );
            }
        }

        /// Runs steps, and retries what fails once the store is open again.
        async fn run(&mut self, steps: u128) {
            for n in 0..steps {
                while let Err(why) = self.step(n).await {
                    self.refused += 1;
                    assert!(self.refused < 20, "{why}");
                    if self.store.degraded().is_some() {
                        self.check(&self.store);
                        while self.store.reopen().await.is_err() {
                            self.check(&self.store);
                            self.faults.plan(|plan| plan.failing = None);
                        }
                        self.store.recovered();
                        self.check(&self.store);
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn whatever_was_answered_reads_back_wherever_the_disk_fails() {
        const STEPS: u128 = 8;
        let mut whole = Tried::new();
        let begins = whole.faults.count();
        whole.run(STEPS).await;
        let ends = whole.faults.count();
        whole.store.close();
        drop(whole);
        assert!(ends - begins > 40, "there are places to fail");
        for first in begins + 1..=ends {
            let many = if first % 4 == 0 { 7 } else { 1 };
            let mut tried = Tried::new();
            tried.faults.plan(|plan| plan.failing = Some((first, many)));
            tried.run(STEPS).await;
            tried.faults.plan(|plan| plan.failing = None);
            assert!(
                tried.refused > 0 || tried.store.degraded().is_none(),
                "operation {first} fails somebody"
            );
            tried.check(&tried.store);
            assert_eq!((tried.blobs.len(), tried.messages), (4, 4));
            // Simulate a power cut now, and an opening by another process.
            let copy = folder();
            copy_dir(tried.dir.path(), copy.path());
            let crashed = Fixture::at(copy).unwrap();
            tried.check(&crashed.store);
            assert!(crashed.files("tmp").is_empty());
            let rows = tried.store.usage().blocks;
            let found = crashed.files("blocks").len();
            assert_eq!(
                (rows, found, files(&tried.dir.path().join("blocks")).len()),
                (4, 2, 2),
                "{first} {many}"
            );
            tried.store.close();
            tried.writer.join().unwrap().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_scrub_goes_on_when_its_store_is_open_again() {
        let mut tried = Tried::new();
        tried.run(4).await;
        let pace = Pace {
            interval: None,
            rate: u64::MAX,
        };
        let (scrubber, scrub) = Scrubber::new(tried.store.clone(), || WallTime(7), pace).unwrap();
        tried
            .faults
            .plan(|plan| plan.failing = Some((plan.count + 1, u64::MAX)));
        scrub.start();
        let reopen = async {
            tried
                .store
                .watch_degraded()
                .wait_for(Option::is_some)
                .await
                .unwrap();
            assert!(tried.store.reopen().await.is_err() && scrub.state().running);
            tried.faults.plan(|plan| plan.failing = None);
            tried.store.reopen().await.unwrap();
            tried.store.recovered();
            while scrub.state().running {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            () = scrubber.run() => panic!("it ended"),
            () = reopen => {}
        }
        assert_eq!((scrub.state().blocks, scrub.state().bad), (2, 0));
        tried.store.close();
        tried.writer.join().unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_fault_of_a_read_is_noticed_and_what_is_here_is_read_once_the_disk_can_be() {
        let mut tried = Tried::new();
        tried.run(4).await;
        assert_eq!(tried.store.degraded(), None);
        // Reopen the store, so that it has nothing in memory.
        tried.store.reopen().await.unwrap();
        tried.faults.plan(|plan| plan.unreadable = true);
        let hidden = tried.store.list(&crate::ListQuery::default()).is_err()
            || tried.store.reopen().await.is_err();
        assert!(
            hidden
                && tried
                    .store
                    .degraded()
                    .is_some_and(|degraded| degraded.why.contains("os error 5"))
        );
        tried.faults.plan(|plan| plan.unreadable = false);
        tried.store.reopen().await.unwrap();
        tried.check(&tried.store);
        tried.run(8).await;
        tried.store.close();
        tried.writer.join().unwrap().unwrap();
    }
}
