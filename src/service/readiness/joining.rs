//! The states through which a node becomes a full member of its network, and what it serves in
//! each.
//!
//! ```text
//! empty folder, secret and peers:  Waiting ---> Copying ----+
//!                                                           +--> TakingOver --> Member
//! gossip-cdn restore:              Restoring -> Restored ---+
//! ```
//!
//! A node that founds its network goes from `Waiting` straight to `Member`. An open node with a
//! bootstrap node begins as `TakingOver`. Any other open node begins as `Member`, and so does one
//! with an invitation or the secret of a guest; the core knows whether it was admitted. Any running
//! node can end up in `SecondNetwork`.
//!
//! | State | Admin key | [`Duty::RootKey`] | [`Duty::Clients`] | [`Duty::Jobs`] | `/readyz` |
//! |---|---|---|---|---|---|
//! | `Waiting` | no | no | no | no | `waiting-for-peers` |
//! | `Copying` | yes | no | no | yes | `catching-up` |
//! | `Restoring` | no | no | no | no | the node does not start |
//! | `Restored` | yes | unless it lacks records | no | no | `restored` |
//! | `TakingOver` | yes | yes | yes | yes | `taking-over`, or as for `Member` |
//! | `Member` | yes | yes | yes | yes | depends on its health |
//! | `SecondNetwork` | no | no | no | no | `second-network` |
//!
//! 1. The daemon stores the state in the data folder before the node acts on it. So a restart
//!    never lets a node serve an empty or outdated store.
//! 2. Only the core retires predecessors, and it does so in every state before `Member`.

use std::sync::Arc;

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::admission::Network;
use gossip_cdn_protocol::model::admission::NetworkSecret;
use gossip_cdn_protocol::model::admission::founding::Plan;
use gossip_cdn_protocol::{NetworkId, Node, NodeId, Now};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use super::until;
use crate::Error;

/// How far a node has come in joining its network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinState {
    /// It has no store yet, and waits until its peers have a network or found one with it.
    Waiting(Waiting),
    /// It has joined with an empty disk, and has yet to store the records of a voter.
    Copying,
    /// `gossip-cdn restore` is preparing the folder, or was interrupted.
    Restoring(Restore),
    /// It was restored, and has yet to catch up. A backup has keys that were revoked later, and
    /// public files that were deleted later.
    Restored(Restore),
    /// It has current data, and is retiring the members that it replaces, if there are any.
    TakingOver {
        /// The ids that the folder had before a restore.
        old_ids: Vec<NodeId>,
    },
    /// Nothing is left to do.
    #[default]
    Member,
    /// It has met an older network with its secret, and has stopped for good.
    SecondNetwork {
        /// The two networks.
        meeting: Meeting,
        /// Its state if it is started with another secret, so that its files can be read.
        otherwise: Box<Self>,
    },
}

/// What a node must remember before it has a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The random bytes from which [`Self::key`] is derived.
    pub seed: ContentHash,
    /// The founding that it has agreed to. It never agrees to another.
    pub plan: Option<Plan>,
    /// The restore that it had not caught up from when it set its damaged database aside.
    pub restore: Option<Restore>,
}

impl Waiting {
    /// Returns the key of a node with that `seed`, by whose id its peers know it. It needs
    /// `secret`, so the state file does not give it away.
    pub fn key(seed: ContentHash, secret: &NetworkSecret) -> [u8; 32] {
        let material = [secret.key().to_bytes(), seed.0].concat();
        blake3::derive_key("gossip-cdn 2027 key of a waiting node", &material)
    }
}

/// What a restored node must remember until it has caught up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The ids that the folder had before.
    pub old_ids: Vec<NodeId>,
    /// Whether the node has left its history behind, and has to found a new one.
    pub founds: bool,
    /// Whether the node also has to store the records of a voter, as in [`JoinState::Copying`].
    pub lacks_records: bool,
}

/// Two networks with one secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meeting {
    /// The node's own network, with the key of that secret.
    pub own: Network,
    /// The network that was founded first.
    pub older: NetworkId,
}

/// Work that a node refuses in some states. A running node always serves its admin key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Serving the root key, or anybody at an open node.
    RootKey,
    /// Serving issued keys, shared links, public reads, sites and DNS, and applying a setup file.
    Clients,
    /// Expiring files and delivering webhooks.
    Jobs,
}

impl JoinState {
    /// Fails if a node in this state refuses that duty. The module's documentation shows this as a
    /// table.
    fn check(&self, duty: Duty) -> Result<(), Error> {
        match self {
            // `Unfilled` means that the node has yet to copy the records, and `Unconfirmed` that it
            // has yet to catch up after a restore.
            Self::Copying => match duty {
                Duty::RootKey | Duty::Clients => Err(Error::Unfilled),
                Duty::Jobs => Ok(()),
            },
            Self::Restored(restore) => match duty {
                Duty::RootKey if restore.lacks_records => Err(Error::Unfilled),
                Duty::RootKey => Ok(()),
                Duty::Clients | Duty::Jobs => Err(Error::Unconfirmed),
            },
            Self::TakingOver { .. } | Self::Member => Ok(()),
            // The daemon starts no service in these states.
            Self::Waiting(_) | Self::Restoring(_) | Self::SecondNetwork { .. } => {
                Err(Error::Stopped)
            }
        }
    }

    /// Returns the restore from which the node has yet to catch up, if there is one.
    pub fn restore(&self) -> Option<&Restore> {
        match self {
            Self::Waiting(waiting) => waiting.restore.as_ref(),
            Self::Restoring(restore) | Self::Restored(restore) => Some(restore),
            Self::SecondNetwork { otherwise, .. } => otherwise.restore(),
            Self::Copying | Self::TakingOver { .. } | Self::Member => None,
        }
    }

    /// Returns the ids that the data folder had before a restore, and that the node has yet to
    /// retire.
    pub fn old_ids(&self) -> &[NodeId] {
        if let Self::TakingOver { old_ids } = self {
            return old_ids;
        }
        match self.restore() {
            Some(restore) => &restore.old_ids,
            None => &[],
        }
    }

    /// Waits until a running node may leave this state, and returns the next one. Returns `None` at
    /// once if no running node leaves this state.
    pub async fn await_next(&self, driver: &Handle) -> Option<Self> {
        match self {
            Self::Copying => {
                until(driver, |node, _| node.has_records_of_voter()).await;
                Some(Self::TakingOver { old_ids: vec![] })
            }
            Self::Restored(restore) => {
                if restore.lacks_records {
                    until(driver, |node, _| node.has_records_of_voter()).await;
                }
                let founds = restore.founds;
                until(driver, move |node, now| has_caught_up(node, now, founds)).await;
                tracing::info!("the restored node has caught up, and serves clients");
                let old_ids = restore.old_ids.clone();
                Some(Self::TakingOver { old_ids })
            }
            Self::TakingOver { old_ids } => {
                if old_ids.is_empty() {
                    // A new node knows no member until it has found its network.
                    until(driver, |node, _| node.has_records_of_voter()).await;
                }
                // After a restart, the node may know a predecessor only from other members.
                until(driver, |node, _| {
                    node.has_compared_state() && node.has_replaced_predecessors()
                })
                .await;
                warn_if_running(driver, old_ids).await;
                Some(Self::Member)
            }
            Self::Waiting(_) | Self::Restoring(_) | Self::Member | Self::SecondNetwork { .. } => {
                None
            }
        }
    }
}

/// Returns whether a restored node may serve: its log is current, and it has compared its records
/// and its ledger with those of a live member, if there is one. `founds_log` says that the node has
/// to create a new log.
fn has_caught_up(node: &Node<Store>, now: Now, founds_log: bool) -> bool {
    let Ok(status) = node.status(now) else {
        return false;
    };
    let has_log = status.log.founding.is_some();
    let is_log_current = if has_log {
        // This needs a majority of the voters. A restored node has no vote itself, so if they are
        // lost, the operator must recover the network first.
        status.log.synchronised && !status.log.lacks_records
    } else if founds_log {
        false
    } else {
        // Without a log, it is enough to hear from some member, if there are any.
        !node.has_other_members() || !node.is_cut_off()
    };
    is_log_current && node.has_compared_state()
}

/// Logs a warning for each of the folder's earlier ids that still belongs to a live member.
async fn warn_if_running(driver: &Handle, old_ids: &[NodeId]) {
    for &id in old_ids {
        let is_live = driver.look(move |node, _| node.membership().is_live(id));
        if is_live.await.unwrap_or(false) {
            tracing::warn!(
                node = %id,
                "the node from whose backup this one was restored is still running; both are \
                 members now"
            );
        }
    }
}

/// Refuses the work that the node's present [`JoinState`] does not allow. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct JoinGate(Arc<RwLock<JoinState>>);

impl JoinGate {
    /// Fails if the node refuses that duty at present.
    pub fn check(&self, duty: Duty) -> Result<(), Error> {
        self.0.read().check(duty)
    }

    /// Changes the state, and with it the duties that the node performs.
    pub fn set(&self, state: JoinState) {
        *self.0.write() = state;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_serves_what_the_table_says() {
        let waiting = Waiting {
            seed: ContentHash([1; 32]),
            plan: None,
            restore: None,
        };
        let of_empty_folder = Restore {
            lacks_records: true,
            ..Restore::default()
        };
        for (state, expected) in [
            (JoinState::Waiting(waiting), [false; 3]),
            (JoinState::Copying, [false, false, true]),
            (JoinState::Restoring(Restore::default()), [false; 3]),
            (
                JoinState::Restored(Restore::default()),
                [true, false, false],
            ),
            (JoinState::Restored(of_empty_folder), [false; 3]),
            (JoinState::TakingOver { old_ids: vec![] }, [true; 3]),
            (JoinState::Member, [true; 3]),
        ] {
            let served =
                [Duty::RootKey, Duty::Clients, Duty::Jobs].map(|duty| state.check(duty).is_ok());
            assert_eq!(served, expected, "{state:?}");
        }
    }
}
