//! The state that the driver writes and that its handles read without sending a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use gossip_cdn_platform::clock::Clock;
use gossip_cdn_protocol::Node;
use gossip_cdn_protocol::model::time::{NetworkTime, Now, TOLERANCE};
use gossip_cdn_protocol::node::{AccessSnapshot, MissedRestrictions};
use gossip_cdn_store::Store;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::peers::names::Names;
use crate::relays::Routes;

/// What the core tells its handles without being asked.
#[derive(Debug)]
pub(super) struct Outlets {
    /// The index of the latest delivered message.
    pub(super) delivered: watch::Sender<u64>,
    /// Changes whenever this node joins a log.
    pub(super) joined: watch::Sender<()>,
    pub(super) log_persists: watch::Sender<LogPersists>,
    pub(super) published: Arc<Published>,
}

/// Facts about the core that handles read without a message. The driver updates them after every
/// input, before it performs the outputs of that input.
#[derive(Debug, Default)]
pub(super) struct Published {
    /// Whether the core knows no other live member.
    pub(super) is_alone: AtomicBool,
    /// Whether this node is a replica of every block.
    pub(super) keeps_everything: AtomicBool,
    /// Whether the network accepts this node.
    pub(super) is_accepted: AtomicBool,
    /// Whether members call this node.
    pub(super) is_called: AtomicBool,
    /// The routes to hidden members. They are updated only when a member has changed.
    pub(super) routes: Routes,
    /// The names of the members, for the log. A background job learns them.
    pub(super) names: Names,
    /// Whether the store alone answers a linearizable read.
    pub(super) needs_no_barrier: AtomicBool,
    /// See [`super::Handle::early_versions`].
    pub(super) early_versions: AtomicU64,
    /// The changes of access that the store lacks.
    pub(super) missed: RwLock<MissedRestrictions>,
    /// The access keys and members; `None` until the first core is built.
    pub(super) access: RwLock<Option<AccessSnapshot>>,
    /// `None` until the core's first input.
    pub(super) time: RwLock<Option<KnownTime>>,
}

impl Published {
    /// Publishes the fields that the driver otherwise updates only when they change. A new core
    /// does not know what its predecessor has published.
    pub(super) fn on_new_core(&self, node: &Node<Store>) {
        self.routes.update(node.membership());
        *self.missed.write() = node.missed_restrictions();
        *self.access.write() = Some(node.access());
    }
}

/// What the core knew of the time at one of its inputs.
#[derive(Debug, Clone, Copy)]
pub(super) struct KnownTime {
    pub(super) time: NetworkTime,
    /// The core's clock, and what it showed at that input.
    pub(super) clock: Clock,
    pub(super) own: Now,
}

impl KnownTime {
    /// Returns whether the wall clock has been set since that input, given that the clocks show
    /// `now`.
    pub(super) fn is_outdated(&self, now: Now) -> bool {
        let expected_wall = self.own.wall_at(now.instant);
        expected_wall.0.abs_diff(now.wall.0) > TOLERANCE
    }
}

/// How many changes of the log the core asked the disk for, and how many of them are durable or
/// have failed.
///
/// Uploads do not count, so a reader of messages does not wait for them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogPersists {
    pub(super) asked: u64,
    pub(super) done: u64,
}
