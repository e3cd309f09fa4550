//! Takes the disks of `--disk` into account when a node starts.
//!
//! A node whose data folder is empty, but whose disks have files, is not an empty node. It never
//! founds a network, and its peers do not count it as empty. With the network secret, it joins only
//! the network that the disks name.

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::NetworkId;
use gossip_cdn_protocol::model::admission::founding::Plan;
use gossip_cdn_protocol::model::admission::{Entrance, NetworkSecret};
use gossip_cdn_store::{DiskError, Owner, Store, owner_of_disks};

use super::founding::{PAUSE, evaluate_answers, new_greeter};
use super::{Opening, plan_without_voters};
use crate::StartError;
use crate::config::NodeConfig;
use crate::peers::greet_all;

const NOT_EMPTY: &str = "the data folder is empty, but the disks (--disk) have the files of a \
                         network, so this node creates no new one";
const REMEDY: &str = "mount the data folder or restore a backup; to begin again, delete the \
                      folders gossip-cdn-* on the disks";

/// Returns the error for a node that would create a network although its disks have the files of
/// another.
pub(super) fn refusal_to_found() -> StartError {
    StartError::Config(format!(
        "{NOT_EMPTY}: give it the settings with which it joins that network (--peers or \
         --bootstrap, and no --found), {REMEDY}"
    ))
}

/// Attaches the disks of `--disk` to the store. Fails if the node has both such disks and a remote
/// tier.
pub(super) async fn attach(config: &NodeConfig, store: &Store) -> Result<(), StartError> {
    let attached = store.clone();
    let disks = config.disks.clone();
    blocking(move || attached.attach_disks(&disks)).await?;
    if config.remote_tier.is_some() && !store.disks().is_empty() {
        return Err(StartError::Config(
            "--remote-tier cannot be used at a node that has further disks: use a new node".into(),
        ));
    }
    Ok(())
}

/// Runs an operation on the disks on the blocking pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DiskError> + Send + 'static,
) -> Result<T, StartError> {
    spawn_blocking(work)
        .await
        .map_err(std::io::Error::other)?
        .map_err(StartError::Disks)
}

impl Opening<'_> {
    /// Returns the node whose files are on the disks, if the data folder is empty but the disks are
    /// not.
    pub(super) async fn earlier_owner(&self) -> Result<Option<Owner>, StartError> {
        if !Store::is_new(self.dir) {
            return Ok(None);
        }
        let disks = self.config.disks.clone();
        blocking(move || owner_of_disks(&disks)).await
    }

    /// Waits until one of the peers is a member of `network`. Returns the plan for joining it, and
    /// the members through which to join.
    pub(super) async fn await_network(
        &mut self,
        network: NetworkId,
        secret: &NetworkSecret,
    ) -> Result<(Plan, Vec<Entrance>), StartError> {
        let (id, greeter, credential) = new_greeter(self.fresh_key, &self.config.cluster, secret);
        let room = self.open_waiting_room(secret)?;
        let reason = format!(
            "This node waits for a member of the network {network}: {NOT_EMPTY}. If no member is \
             left, {REMEDY}."
        );

        loop {
            let mut answers = greet_all(&self.config.peers, &greeter, &credential).await;
            let (round, entrances) = evaluate_answers(&mut answers, secret);
            if round.networks.contains(&network) {
                room.close().await;
                return Ok((plan_without_voters(network), entrances));
            }

            let is_new_reason = room.set_reason(&reason);
            if is_new_reason {
                tracing::warn!("{reason}");
            }
            self.announcer.announce(self.listener.local_addr()?, id);
            tokio::time::sleep(PAUSE).await;
        }
    }
}
