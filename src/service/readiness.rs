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

/// A node whose clock is further off can check no signature of an S3 client.
const MAX_CLOCK_ERROR: Duration = Duration::from_mins(15);

/// What the readiness of a node depends on.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Signs {
    is_starting: bool,
    /// No live member has been heard since the start.
    is_alone: bool,
    is_pending: bool,
    is_refused: bool,
    /// It reaches members, but has yet to be called by one.
    awaits_call: bool,
    is_unreachable: bool,
    /// Its links to all other members drop large messages.
    is_stalled: bool,
    has_wrong_clock: bool,
    is_unconfirmed: bool,
    is_unfilled: bool,
    is_hanging: bool,
    is_full: bool,
    /// It gives no space, so it serves current data but accepts no uploads.
    is_draining: bool,
    /// It serves current data, but its network could not yet lose another node.
    is_taking_over: bool,
    lacks_records: bool,
    awaits_reconciliation: bool,
    /// It has yet to hear from the voters, or to join the history of the nodes that it expects to
    /// meet.
    awaits_news: bool,
}

impl Service {
    /// Why this node should get no requests, if that is so: the state and a sentence. `ready` tells
    /// whether its store works.
    pub async fn obstacle(&self, ready: &Ready) -> Result<Option<(Unreadiness, String)>, Error> {
        if self.shutdown.has_begun() {
            return Ok(Some((Unreadiness::Stopping, Error::Stopped.describe().2)));
        }
        if let Err(why) = ready.check() {
            return Ok(Some((Unreadiness::StoreFailed, why)));
        }
        let signs = self.signs().await?;
        let drained = "This node is drained, so it accepts no uploads. Run `gossip-cdn member \
                       drain --undo`, or remove --space 0 if it has that flag.";
        let taking_over =
            "This node replaces a member, and is taking over its vote and its copies.";
        let passing = || {
            signs
                .is_taking_over
                .then(|| (Unreadiness::TakingOver, taking_over.to_owned()))
        };
        let unapplied = || {
            self.settings
                .unapplied
                .check()
                .err()
                .map(|why| (Unreadiness::SetupPending, why.describe().2))
        };
        Ok(signs
            .obstacle()
            .or_else(unapplied)
            .or_else(passing)
            .or_else(|| {
                signs
                    .is_draining
                    .then(|| (Unreadiness::Draining, drained.to_owned()))
            }))
    }

    /// Like [`Self::obstacle`], but fails if a node that is otherwise well reaches no majority of
    /// the voters.
    pub async fn obstacle_to_strong_buckets(
        &self,
        ready: &Ready,
    ) -> Result<Option<(Unreadiness, String)>, Error> {
        let obstacle = self.obstacle(ready).await?;
        // A drain is reported last, so that it tells `gossip-cdn data recover` that the node is
        // otherwise well.
        if matches!(
            obstacle,
            None | Some((Unreadiness::Draining | Unreadiness::TakingOver, _))
        ) {
            self.driver.barrier(Barrier::Quorum).await?;
        }
        Ok(obstacle)
    }

    async fn signs(&self) -> Result<Signs, Error> {
        // The core reads from the disk, so it hangs with it.
        let signs = tokio::time::timeout(MAX_DISK_DELAY, Signs::read(self, self.uptime())).await;
        signs.unwrap_or(Ok(Signs {
            is_hanging: true,
            ..Signs::default()
        }))
    }
}

impl Signs {
    async fn read(service: &Service, uptime: Duration) -> Result<Self, Error> {
        let signs = service
            .driver
            .look(move |node, now| Self::of(node, now, uptime))
            .await??;
        let joining = service.settings.joining.check(Duty::Clients);
        let is_unconfirmed = matches!(joining, Err(Error::Unconfirmed));
        let is_unfilled = matches!(joining, Err(Error::Unfilled));
        let is_stalled = service.links.are_all_stalled();
        let has_wrong_clock = service.wrong_clock().is_some_and(|clock| {
            Duration::from_millis(clock.0.abs_diff(service.now().0)) > MAX_CLOCK_ERROR
        });
        Ok(Self {
            has_wrong_clock,
            is_unconfirmed,
            is_unfilled,
            is_stalled,
            is_hanging: service.driver.disk_delay().await? >= MAX_DISK_DELAY,
            ..signs
        })
    }

    /// Why the records of a node that is past its start may be outdated; `None` if nothing suggests
    /// that.
    pub(crate) fn why_outdated(node: &Node<Store>) -> Option<String> {
        Self::after_start(node).obstacle().map(|(_, why)| why)
    }

    fn of(node: &Node<Store>, now: Now, uptime: Duration) -> Result<Self, Error> {
        if uptime >= STARTUP_WAIT {
            return Ok(Self::after_start(node));
        }
        let Status {
            log,
            live_members,
            bootstraps,
            ..
        } = node.status(now)?;
        let expects_others = node.network().is_some()
            || live_members > 1
            || bootstraps.values().any(|joined| *joined != Some(false));
        let awaits_news = if log.founding.is_some() {
            !log.synchronised
        } else {
            expects_others
        };
        Ok(Self {
            is_starting: true,
            awaits_news,
            ..Self::after_start(node)
        })
    }

    fn after_start(node: &Node<Store>) -> Self {
        let log = node.log();
        // A node without a history has no log that it could fall behind, and one without peers
        // misses no gossip.
        let drops_records = node.has_other_members() && !node.records().store().has_room(0);
        Self {
            is_alone: node.is_cut_off(),
            is_pending: node.acceptance() == Acceptance::Pending,
            is_refused: node.acceptance() == Acceptance::Refused,
            awaits_call: node.reachability() == Reachability::Checking,
            is_unreachable: node.reachability() == Reachability::Unreachable,
            is_full: drops_records || log.founding().is_some() && log.is_full(),
            is_draining: node.is_draining(),
            is_taking_over: node.is_taking_over(),
            lacks_records: log.lacks().is_some(),
            awaits_reconciliation: node.awaits_reconciliation(),
            ..Self::default()
        }
    }

    /// Why the node cannot serve current data: the state and a sentence.
    fn obstacle(self) -> Option<(Unreadiness, String)> {
        let is_behind = self.awaits_reconciliation
            || self.is_unfilled
            || self.is_starting && (self.awaits_news || self.lacks_records)
            || self.lacks_records && !self.is_alone;
        let (state, why) = if self.is_refused {
            return Some((Unreadiness::Refused, Error::Refused.describe().2));
        } else if self.is_pending {
            return Some((Unreadiness::NotAdmittedYet, Error::NotAdmitted.describe().2));
        } else if self.is_unreachable {
            return Some((Unreadiness::Unreachable, Error::Unreachable.describe().2));
        } else if self.is_stalled {
            (
                Unreadiness::LinksStalled,
                "The links of this node to the other members drop large packets, so it cannot \
                 transfer files.",
            )
        } else if self.is_hanging {
            (
                Unreadiness::DiskHangs,
                "The disk of this node has not responded for ten seconds, so its data may be \
                 outdated.",
            )
        } else if self.is_full {
            (
                Unreadiness::BehindFullDisk,
                "The disk of this node is too full to apply new writes, so its data may be \
                 outdated.",
            )
        } else if self.is_unconfirmed {
            return Some((Unreadiness::Restored, Error::Unconfirmed.describe().2));
        } else if self.has_wrong_clock {
            (
                Unreadiness::WrongClock,
                "The clock of this node is more than 15 minutes off, so it cannot check the \
                 signatures of S3 clients.",
            )
        } else if is_behind {
            (
                Unreadiness::CatchingUp,
                "This node is catching up with the others.",
            )
        } else if self.awaits_call {
            (
                Unreadiness::CatchingUp,
                "This node is finding out whether the others can connect to it.",
            )
        } else {
            return None;
        };
        Some((state, why.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_waits_for_a_source_that_answers_but_for_others_only_after_its_start() {
        let healthy = Signs::default();
        for (signs, is_ready) in [
            (
                Signs {
                    is_starting: true,
                    ..healthy
                },
                true,
            ),
            (
                Signs {
                    is_starting: true,
                    awaits_news: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    awaits_news: true,
                    ..healthy
                },
                true,
            ),
            (
                Signs {
                    lacks_records: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    lacks_records: true,
                    is_alone: true,
                    is_starting: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    lacks_records: true,
                    is_alone: true,
                    ..healthy
                },
                true,
            ),
            (
                Signs {
                    awaits_reconciliation: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    is_refused: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    awaits_call: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    is_unreachable: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    is_unconfirmed: true,
                    is_alone: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    is_unfilled: true,
                    is_alone: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    is_hanging: true,
                    ..healthy
                },
                false,
            ),
            (
                Signs {
                    is_full: true,
                    ..healthy
                },
                false,
            ),
        ] {
            assert_eq!(signs.obstacle().is_none(), is_ready, "{signs:?}");
        }
    }
}
