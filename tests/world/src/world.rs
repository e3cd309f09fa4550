//! The thread on which all processes of a test run, and the state that they share.

use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::{Builder, Handle, RngSeed, UnhandledPanic};
use tokio::sync::mpsc;
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::network::Network;
use crate::process::Program;
use crate::turns::{self, Member};
use crate::{Machine, log};

/// The stack of the world's thread. Without optimisation, a node needs a few MiB while it starts.
const STACK: usize = 64 << 20;

/// Work that must be done on the world's thread.
type Job = Box<dyn FnOnce() + Send>;

/// The state of a world.
pub(crate) struct Shared {
    pub(crate) runtime: Handle,
    pub(crate) program: Program,
    /// When the world began.
    pub(crate) start: Instant,
    pub(crate) network: Arc<Network>,
    /// The machine of the test's own threads.
    pub(crate) test_machine: Machine,
    random: Mutex<ChaCha8Rng>,
    /// Holds a few jobs at most, because the world takes them whenever a thread waits.
    jobs: mpsc::UnboundedSender<Job>,
}

impl Shared {
    /// Returns a new generator, so that what one user draws does not change what others get.
    pub(crate) fn fork_random(&self) -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(self.random.lock().random())
    }

    /// Has the world's thread call `job`, which may spawn local tasks.
    pub(crate) fn submit(&self, job: impl FnOnce() + Send + 'static) {
        // If the world has ended, the caller finds that out when it next waits.
        drop(self.jobs.send(Box::new(job)));
    }
}

/// A simulated world. It ends when this is dropped, so create it before everything else.
#[must_use = "the world ends when this is dropped"]
pub struct World {
    member: Option<Member>,
    thread: Option<JoinHandle<()>>,
}

impl World {
    /// Creates a world whose processes run `program`, and moves the calling thread into it.
    pub fn enter(seed: u64, program: Program) -> Self {
        assert!(!is_virtual(), "this thread is in a world already");
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
            .build()
            .unwrap();
        let start = runtime.block_on(async { Instant::now() });
        let network = Arc::new(Network::new(seed));
        let waiters = Arc::clone(&network.waiters);
        let (jobs, mut submitted) = mpsc::unbounded_channel::<Job>();
        let shared = Arc::new(Shared {
            runtime: runtime.handle().clone(),
            program,
            start,
            test_machine: Machine::on(&network, "test"),
            network,
            random: Mutex::new(ChaCha8Rng::seed_from_u64(seed)),
            jobs,
        });

        let (proxy, invitation) = turns::invite(&shared, turns::REAL_LIMIT);
        let run = move || {
            let _log = log::start(start);
            let mut tasks = LocalSet::new();
            tasks.unhandled_panic(UnhandledPanic::ShutdownRuntime);
            tasks.spawn_local(waiters.keep_waking());
            tasks.spawn_local(async move {
                while let Some(job) = submitted.recv().await {
                    job();
                }
            });
            tasks.block_on(&runtime, proxy);
            // Destructors may read the clock.
            let _runtime = runtime.enter();
            drop(tasks);
        };
        let thread = std::thread::Builder::new()
            .name("world".to_owned())
            .stack_size(STACK)
            .spawn(run)
            .unwrap();
        Self {
            member: Some(invitation.accept()),
            thread: Some(thread),
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        drop(self.member.take());
        // After a panic, the world's thread may be the one that hangs.
        if let Some(thread) = self.thread.take()
            && !std::thread::panicking()
        {
            assert!(thread.join().is_ok(), "a process has panicked");
        }
    }
}

/// Returns whether the calling thread is in a world.
pub fn is_virtual() -> bool {
    turns::world().is_some()
}
