//! Decides which node does a job that one node does for all, such as delivering a webhook's events.
//!
//! 1. The job belongs to the live node with the highest [`rank`] among those that are *able* to do
//!    it. So it passes on from a node that is alive, but gets nowhere.
//! 2. A node is unable while its data is not current, or once its attempts at the job have only
//!    failed for [`STUCK_AFTER`]. Only a success makes it able again.
//! 3. If no node is able, all of them try, and the first that succeeds keeps the job.
//!
//! Nodes may disagree for a moment, so a job must be safe if two of them do it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Error, Service};

/// For how long a node's attempts may fail before the job passes on. It outlasts an election.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// For how long a node relies on its decision of whether it is in charge.
const DECISION_LIFETIME: Duration = Duration::from_secs(1);

/// What this node knows of each job that it has looked at, by the job's name. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Assignments(Arc<Mutex<BTreeMap<String, Assignment>>>);

#[derive(Debug, Default)]
struct Assignment {
    /// When the first attempt after this node's last success has failed.
    failing_since: Option<Instant>,
    /// Whether this node was in charge when it last found out, and when that was.
    decision: Option<(bool, Instant)>,
}

/// Returns the rank of a node for work that one node does for all, such as ordering a certificate.
/// The node with the highest rank does the work. This is rendezvous hashing, so different kinds of
/// work are spread evenly.
pub fn rank(work: &str, node: NodeId) -> [u8; 32] {
    *blake3::hash(format!("{node} {work}").as_bytes()).as_bytes()
}

impl Assignments {
    /// Records that this node has done a piece of a job.
    pub(crate) fn on_success(&self, job: &str) {
        if let Some(assignment) = self.0.lock().get_mut(job) {
            assignment.failing_since = None;
        }
    }

    /// Records that this node has tried to do a piece of a job, and has failed.
    pub(crate) fn on_failure(&self, job: &str) {
        let mut assignments = self.0.lock();
        let assignment = assignments.entry(job.to_owned()).or_default();
        assignment.failing_since.get_or_insert_with(Instant::now);
    }

    /// Records whether an attempt at `job` has succeeded, and returns its `result` unchanged.
    pub(crate) fn record<T>(&self, job: &str, result: Result<T, Error>) -> Result<T, Error> {
        match &result {
            Ok(_) => self.on_success(job),
            Err(_) => self.on_failure(job),
        }
        result
    }

    /// Forgets a job that no longer exists.
    pub(crate) fn forget(&self, job: &str) {
        self.0.lock().remove(job);
    }

    fn is_stuck(&self, job: &str) -> bool {
        let since = self.0.lock().get(job).and_then(|job| job.failing_since);
        since.is_some_and(|since| since.elapsed() >= STUCK_AFTER)
    }

    fn recent_decision(&self, job: &str) -> Option<bool> {
        let (is_in_charge, made) = self.0.lock().get(job)?.decision?;
        (made.elapsed() < DECISION_LIFETIME).then_some(is_in_charge)
    }

    fn on_decision(&self, job: &str, is_in_charge: bool) {
        let mut assignments = self.0.lock();
        let assignment = assignments.entry(job.to_owned()).or_default();
        assignment.decision = Some((is_in_charge, Instant::now()));
    }
}

impl Service {
    /// Returns whether this node is the one to do `job`, because none of its [`Self::rivals`] is
    /// able to. This may call other nodes, so ask only when there is work.
    pub(crate) async fn is_in_charge(&self, job: &str) -> Result<bool, Error> {
        if let Some(is_in_charge) = self.assignments.recent_decision(job) {
            return Ok(is_in_charge);
        }
        let mut is_in_charge = true;
        for rival in self.rivals(job).await? {
            if self.peers.is_able_to(self.id(), &rival, job).await {
                is_in_charge = false;
                break;
            }
        }
        self.assignments.on_decision(job, is_in_charge);
        Ok(is_in_charge)
    }

    /// Returns the other live nodes that would get `job` before this one, the highest rank first.
    /// If this node is able, these are the nodes of a higher rank; otherwise all of them.
    async fn rivals(&self, job: &str) -> Result<Vec<Target>, Error> {
        let rank_of = |node: &Target| node.id.map(|id| rank(job, id));
        let mut rivals = self.own_nodes(None).await?;
        if self.is_able_to(job).await {
            let own_rank = Some(rank(job, self.id()));
            rivals.retain(|node| rank_of(node) > own_rank);
        }
        rivals.sort_by_cached_key(|node| Reverse(rank_of(node)));
        Ok(rivals)
    }

    /// Returns whether this node has current data, and is not stuck with `job`.
    pub async fn is_able_to(&self, job: &str) -> bool {
        !self.assignments.is_stuck(job) && self.has_current_data().await
    }
}
