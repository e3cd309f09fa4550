//! Decides whether this node is fit to serve clients, from the state of its core, its disk and its
//! links.

mod gate;
pub mod joining;
mod links;

use std::time::Duration;

use gossip_cdn_protocol::io::{Barrier, Status};
use gossip_cdn_protocol::node::{Acceptance, STARTUP_WAIT};
use gossip_cdn_protocol::{Node, Now, Reachability, Store as _};
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_store::Store;

pub use self::gate::Gate;
pub(crate) use self::gate::until;
use self::joining::Duty;
pub(crate) use self::links::Links;
use crate::{Error, Service};

/// A disk that takes longer for one write or read counts as hanging. A guess: a busy one needs a
/// second or two.
const MAX_DISK_DELAY: Duration = Duration::from_secs(10);

/// A node whose clock is off by more than this cannot check the signatures of S3 clients.
const MAX_CLOCK_ERROR: Duration = Duration::from_mins(15);

/// A node whose disks have no room for so many bytes counts as taking no uploads.
const SMALL_UPLOAD: u64 = 64 << 10;

/// The facts on which the readiness of a node depends.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Indicators {
    /// The node has been running for less than [`STARTUP_WAIT`].
    is_starting: bool,
    /// No live member has been heard since the start.
    is_alone: bool,
    /// No member has admitted it yet.
    is_pending: bool,
    /// Its network refuses it.
    is_refused: bool,
    /// It reaches members, but has yet to be called by one.
    awaits_call: bool,
    /// No member can connect to it.
    is_unreachable: bool,
    /// Its links to all other members drop large messages.
    is_stalled: bool,
    has_wrong_clock: bool,
    /// It was restored from a backup, and has not caught up yet.
    is_unconfirmed: bool,
    /// It has joined with an empty disk, and has not copied the records yet.
    is_unfilled: bool,
    /// Its disk does not respond.
    is_hanging: bool,
    /// Its disk is too full to apply the writes of other nodes.
    is_full: bool,
    /// It gives no space, so it serves current data but accepts no uploads.
    is_draining: bool,
    /// It serves current data, but its network could not yet lose another node.
    is_taking_over: bool,
    /// It is new, and cannot tell yet whether it replaces a member.
    is_seeking_network: bool,
    /// Its records may lack versions from slots of the log that it has passed.
    lacks_records: bool,
    /// It has yet to store the records that it missed while it was down.
    awaits_reconciliation: bool,
    /// It has yet to hear from the voters, or to join the history of the nodes that it expects to
    /// meet.
    awaits_log: bool,
}

impl Service {
    /// Returns how often the store has failed since the node started.
    pub fn store_failures(&self) -> u64 {
        let (failures, _) = self.store.error_counts();
        failures
    }

    /// Returns why this node should get no requests, as a state and a message, or `None` if it is
    /// ready. `store_ready` reports whether its store works.
    pub async fn obstacle(
        &self,
        store_ready: &Ready,
    ) -> Result<Option<(Unreadiness, String)>, Error> {
        if self.shutdown.has_begun() {
            return Ok(Some((Unreadiness::Stopping, Error::Stopped.message())));
        }
        if let Err(why) = store_ready.check() {
            return Ok(Some((Unreadiness::StoreFailed, why)));
        }
        let indicators = self.indicators().await?;
        if let Some(obstacle) = indicators.obstacle() {
            return Ok(Some(obstacle));
        }

        // In the remaining states, the node's data is current.
        if let Err(error) = self.settings.unapplied.check() {
            return Ok(Some((Unreadiness::SetupPending, error.message())));
        }
        if indicators.is_taking_over {
            let why = "This node replaces a member, and is taking over its vote and its copies.";
            return Ok(Some((Unreadiness::TakingOver, why.to_owned())));
        }
        if indicators.is_seeking_network {
            let why = "This node is new, and has not found its network yet. Check that its \
                       bootstrap node runs.";
            return Ok(Some((Unreadiness::TakingOver, why.to_owned())));
        }
        if indicators.is_draining {
            let why = "This node is drained, so it accepts no uploads. Run `gossip-cdn member \
                       drain --undo`, or remove --space 0 if it has that flag.";
            return Ok(Some((Unreadiness::Draining, why.to_owned())));
        }
        Ok(None)
    }

    /// Returns the result of [`Self::obstacle`], or else what keeps this node from taking uploads.
    /// Fails if a node with current data reaches no majority of the voters.
    pub async fn obstacle_to_strong_buckets(
        &self,
        store_ready: &Ready,
    ) -> Result<Option<(Unreadiness, String)>, Error> {
        let obstacle = self.obstacle(store_ready).await?;
        // A missing majority is reported before a drain. So `gossip-cdn data recover` can tell from
        // the state `draining` that the node is otherwise healthy.
        let is_healthy = matches!(
            obstacle,
            None | Some((Unreadiness::Draining | Unreadiness::TakingOver, _))
        );
        if is_healthy {
            self.driver.barrier(Barrier::Quorum).await?;
        }
        Ok(obstacle.or_else(|| self.obstacle_to_uploads()))
    }

    /// Returns why this node's disks or connections keep it from taking uploads, as a state and a
    /// message, or `None` if they do not. Such a node can still serve downloads.
    pub(crate) fn obstacle_to_uploads(&self) -> Option<(Unreadiness, String)> {
        let has_room = self.store.room_for(SMALL_UPLOAD).unwrap_or(false)
            || self.store.expects_room_for(SMALL_UPLOAD);
        if !has_room {
            let why = "This node has almost no room for uploads: each disk is full, read-only or \
                       offline, or it has reached its --space limit.";
            return Some((Unreadiness::NoRoom, why.to_owned()));
        }
        if self.links.cannot_connect() {
            let why = "This node cannot open new connections to the other members, so uploads may \
                       get no second copy.";
            return Some((Unreadiness::NoConnections, why.to_owned()));
        }
        None
    }

    /// Returns whether this node follows the writes of its network, as far as it can tell. A node
    /// that is drained or about to stop still does.
    pub(crate) async fn has_current_data(&self) -> bool {
        let indicators = self.indicators().await;
        indicators.is_ok_and(|indicators| indicators.obstacle().is_none())
    }

    /// Reads the indicators. If that takes too long, reports that the disk hangs, because the core
    /// reads from the disk and hangs with it.
    async fn indicators(&self) -> Result<Indicators, Error> {
        match tokio::time::timeout(MAX_DISK_DELAY, Indicators::read(self, self.uptime())).await {
            Ok(indicators) => indicators,
            Err(_elapsed) => Ok(Indicators {
                is_hanging: true,
                ..Indicators::default()
            }),
        }
    }
}

impl Indicators {
    /// Reads the indicators that the core knows, and adds those of the join state, the links, the
    /// clock and the disk.
    async fn read(service: &Service, uptime: Duration) -> Result<Self, Error> {
        let of_core = service
            .driver
            .look(move |node, now| Self::of_core(node, now, uptime))
            .await??;
        let joining = service.settings.joining.check(Duty::Clients);
        let clock_error = match service.wrong_clock() {
            Some(local_time) => Duration::from_millis(local_time.0.abs_diff(service.now().0)),
            None => Duration::ZERO,
        };
        Ok(Self {
            has_wrong_clock: clock_error > MAX_CLOCK_ERROR,
            is_unconfirmed: matches!(joining, Err(Error::Unconfirmed)),
            is_unfilled: matches!(joining, Err(Error::Unfilled)),
            is_stalled: service.links.are_all_stalled(),
            is_hanging: service.driver.disk_delay().await? >= MAX_DISK_DELAY,
            ..of_core
        })
    }

    /// Returns why the records of a node that is past its start may be outdated, or `None` if
    /// nothing suggests that.
    pub(crate) fn why_outdated(node: &Node<Store>) -> Option<String> {
        Self::after_start(node).obstacle().map(|(_, why)| why)
    }

    /// Returns the indicators that the core knows. Shortly after the start, they also say whether
    /// the node still waits for the log.
    fn of_core(node: &Node<Store>, now: Now, uptime: Duration) -> Result<Self, Error> {
        if uptime >= STARTUP_WAIT {
            return Ok(Self::after_start(node));
        }

        let status = node.status(now)?;
        let has_log = status.log.founding.is_some();
        let awaits_log = if has_log {
            !status.log.synchronised
        } else {
            expects_other_nodes(node, &status)
        };
        Ok(Self {
            is_starting: true,
            awaits_log,
            ..Self::after_start(node)
        })
    }

    /// Returns the indicators that the core knows, for a node that is past its start.
    fn after_start(node: &Node<Store>) -> Self {
        let log = node.log();
        // A full disk matters only if the node can fall behind: in gossip if it has peers, and in
        // the log if it has one.
        let drops_records = node.has_other_members() && !node.records().store().has_room(0);
        let drops_log_entries = log.founding().is_some() && log.is_full();
        Self {
            is_alone: node.is_cut_off(),
            is_pending: node.acceptance() == Acceptance::Pending,
            is_refused: node.acceptance() == Acceptance::Refused,
            awaits_call: node.reachability() == Reachability::Checking,
            is_unreachable: node.reachability() == Reachability::Unreachable,
            is_full: drops_records || drops_log_entries,
            is_draining: node.is_draining(),
            is_taking_over: node.is_taking_over(),
            is_seeking_network: node.is_seeking_network(),
            lacks_records: log.lacks().is_some(),
            awaits_reconciliation: node.awaits_reconciliation(),
            ..Self::default()
        }
    }

    /// Returns why the node cannot serve current data, as a state and a message, or `None` if it
    /// can. If there are several reasons, the first one below is returned.
    fn obstacle(self) -> Option<(Unreadiness, String)> {
        if self.is_refused {
            return Some((Unreadiness::Refused, Error::Refused.message()));
        }
        if self.is_pending {
            return Some((Unreadiness::NotAdmittedYet, Error::NotAdmitted.message()));
        }
        if self.is_unreachable {
            return Some((Unreadiness::Unreachable, Error::Unreachable.message()));
        }
        if self.is_stalled {
            let why = "The links of this node to the other members drop large packets, so it \
                       cannot transfer files.";
            return Some((Unreadiness::LinksStalled, why.to_owned()));
        }
        if self.is_hanging {
            let why = "The disk of this node has not responded for ten seconds, so its data may \
                       be outdated.";
            return Some((Unreadiness::DiskHangs, why.to_owned()));
        }
        if self.is_full {
            let why = "The disk of this node is too full to apply new writes, so its data may be \
                       outdated.";
            return Some((Unreadiness::BehindFullDisk, why.to_owned()));
        }
        if self.is_unconfirmed {
            return Some((Unreadiness::Restored, Error::Unconfirmed.message()));
        }
        if self.is_catching_up() {
            let why = "This node is catching up with the others.";
            return Some((Unreadiness::CatchingUp, why.to_owned()));
        }
        if self.awaits_call {
            let why = "This node is finding out whether the others can connect to it.";
            return Some((Unreadiness::CatchingUp, why.to_owned()));
        }
        // This comes last, because a backup concludes from it that the node's data is current.
        if self.has_wrong_clock {
            let why = "The clock of this node is more than 15 minutes off, so it cannot check the \
                       signatures of S3 clients.";
            return Some((Unreadiness::WrongClock, why.to_owned()));
        }
        None
    }

    /// Returns whether the node should wait for data from other nodes before it serves.
    fn is_catching_up(self) -> bool {
        // The node has yet to store the records that it missed while down, or has joined with an
        // empty disk and not copied them yet.
        if self.awaits_reconciliation || self.is_unfilled {
            return true;
        }
        if self.is_starting {
            return self.awaits_log || self.lacks_records;
        }
        // After its start, a node waits for missing records only while another node answers.
        self.lacks_records && !self.is_alone
    }
}

/// Returns whether a node expects to meet others: it belongs to a closed network, knows a live
/// member, or has a bootstrap node at which its last registration has not failed.
fn expects_other_nodes(node: &Node<Store>, status: &Status) -> bool {
    let may_be_introduced = status
        .bootstraps
        .values()
        .any(|has_registered| *has_registered != Some(false));
    node.network().is_some() || status.live_members > 1 || may_be_introduced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::too_many_lines, reason = "one table of cases")]
    fn a_node_waits_for_a_source_that_answers_but_for_others_only_after_its_start() {
        let healthy = Indicators::default();
        for (indicators, is_ready) in [
            (
                Indicators {
                    is_starting: true,
                    ..healthy
                },
                true,
            ),
            (
                Indicators {
                    is_starting: true,
                    awaits_log: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    awaits_log: true,
                    ..healthy
                },
                true,
            ),
            (
                Indicators {
                    lacks_records: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    lacks_records: true,
                    is_alone: true,
                    is_starting: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    lacks_records: true,
                    is_alone: true,
                    ..healthy
                },
                true,
            ),
            (
                Indicators {
                    awaits_reconciliation: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    is_refused: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    awaits_call: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    is_unreachable: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    is_unconfirmed: true,
                    is_alone: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    is_unfilled: true,
                    is_alone: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    is_hanging: true,
                    ..healthy
                },
                false,
            ),
            (
                Indicators {
                    is_full: true,
                    ..healthy
                },
                false,
            ),
        ] {
            assert_eq!(indicators.obstacle().is_none(), is_ready, "{indicators:?}");
        }
    }
}
