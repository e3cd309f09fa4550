//! The state that all threads of a run share.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use gossip_cdn_world::time::Instant;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::bootstrap::Bootstrap;
use crate::exclusive::Exclusive;
use crate::history::{History, Line, Violation};
use crate::maintenance::Schedule;
use crate::model::{Time, Timeline};
use crate::network::Node;
use crate::objects::Bucket;
use crate::plan::{Plan, Shape};

/// One run of the swarm.
pub(crate) struct Swarm {
    pub(crate) shape: Shape,
    /// The folder that has all files of the run. Its path must not enter the history.
    pub(crate) root: PathBuf,
    /// The variables with which the founder's nodes find each other.
    pub(crate) settings: Exclusive<Vec<(String, String)>>,
    /// The bootstrap node, while the network is open and it runs.
    pub(crate) bootstrap: Exclusive<Option<Bootstrap>>,
    /// The nodes that have not been destroyed, whether or not they run.
    pub(crate) nodes: Exclusive<Vec<Arc<Node>>>,
    pub(crate) buckets: Exclusive<Vec<Arc<Bucket>>>,
    pub(crate) timeline: Exclusive<Timeline>,
    pub(crate) schedule: Exclusive<Schedule>,
    /// The names of the faults that last now.
    pub(crate) faults: Exclusive<BTreeSet<&'static str>>,
    /// How many days all clocks have been set ahead.
    pub(crate) today: Exclusive<u32>,
    /// The earliest day that a node may go by. Until it notices that the clocks have jumped, it
    /// derives the network's time from its readings of the old ones.
    pub(crate) settled_day: Exclusive<u32>,
    /// How often the message history has begun again.
    pub(crate) message_era: Exclusive<u32>,
    /// Whether any file may be encrypted, and so unreadable at a guest's node.
    pub(crate) has_encryption: Exclusive<bool>,
    /// The buckets whose encryption a client has tried to turn on since the set-up.
    pub(crate) encrypted_later: Exclusive<BTreeSet<&'static str>>,
    /// Whether the network secret is being replaced now. Nobody changes access keys meanwhile.
    pub(crate) is_replacing_secret: Exclusive<bool>,
    /// Whether it was ever replaced as after a theft, which ends all access keys and shared links.
    pub(crate) has_new_secret: Exclusive<bool>,
    /// It outlasts the world, which a panic in a node ends.
    pub(crate) history: Arc<Exclusive<History>>,
    began: Instant,
    random: Exclusive<ChaCha8Rng>,
    last_number: Exclusive<usize>,
}

impl Swarm {
    pub(crate) fn new(plan: &Plan, root: PathBuf, history: Arc<Exclusive<History>>) -> Self {
        Self {
            shape: plan.shape.clone(),
            root,
            settings: Exclusive::default(),
            bootstrap: Exclusive::default(),
            nodes: Exclusive::default(),
            buckets: Exclusive::default(),
            timeline: Exclusive::default(),
            schedule: Exclusive::default(),
            faults: Exclusive::default(),
            today: Exclusive::default(),
            settled_day: Exclusive::default(),
            message_era: Exclusive::default(),
            has_encryption: Exclusive::default(),
            encrypted_later: Exclusive::default(),
            is_replacing_secret: Exclusive::default(),
            has_new_secret: Exclusive::default(),
            history,
            began: Instant::now(),
            random: Exclusive::new(ChaCha8Rng::seed_from_u64(plan.seed.rotate_left(32) ^ 1)),
            last_number: Exclusive::default(),
        }
    }

    pub(crate) fn now(&self) -> Time {
        self.began.elapsed()
    }

    /// Returns a new generator, so that what one thread draws does not change what others get.
    pub(crate) fn fork_random(&self) -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(self.random.lock().random())
    }

    /// Returns a positive number that is greater than all earlier ones.
    pub(crate) fn next_number(&self) -> usize {
        let mut last = self.last_number.lock();
        *last += 1;
        *last
    }

    /// Creates an empty folder, and returns its path.
    pub(crate) fn new_folder(&self, purpose: &str) -> PathBuf {
        let folder = self.root.join(format!("{purpose}-{}", self.next_number()));
        std::fs::create_dir(&folder).unwrap();
        folder
    }

    pub(crate) fn record(&self, mut line: Line) {
        line.text = line.text.replace(self.root.to_str().unwrap(), "");
        let mut history = self.history.lock();
        if history.violation.is_none() {
            history.lines.push(line);
        }
    }

    /// Fails the run. Only the first violation counts, and all threads then end as soon as they
    /// can.
    pub(crate) fn fail(&self, subject: &str, text: impl Into<String>) {
        self.history.lock().violation.get_or_insert(Violation {
            subject: subject.to_owned(),
            text: text.into(),
        });
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.history.lock().violation.is_some()
    }
}
