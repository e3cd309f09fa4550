//! What the further disks mean for a start.
//!
//! A node whose data folder is empty, but whose disks have files, is not an empty node. It never
//! founds a network, and its peers do not count it as empty. With the network secret, it joins only
//! the network that the disks name.

use gossip_cdn_protocol::NetworkId;
use gossip_cdn_protocol::model::admission::founding::Plan;
use gossip_cdn_protocol::model::admission::{Entrance, NetworkSecret};
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_store::{DiskError, Owner, Store, owner_of_disks};
use tokio::task::spawn_blocking;

use super::Opening;
use super::founding::{PAUSE, greeter, round_of};
use super::waiting_room::WaitingRoom;
use crate::StartError;
use crate::config::NodeConfig;
use crate::peers::greet_all;

const NOT_EMPTY: &str = "the data folder is empty, but the disks (--disk) have the files of a \
                         network, so this node creates no new one";
const REMEDY: &str = "mount the data folder or restore a backup; to begin again, delete the \
                      folders gossip-cdn-* on the disks";

/// The error for a node with such disks that would found a network.
pub(super) fn refusal_to_found() -> StartError {
    StartError::Config(format!(
        "{NOT_EMPTY}: give it the settings with which it joins that network, {REMEDY}"
    ))
}

/// Puts the disks of an open store to use.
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

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DiskError> + Send + 'static,
) -> Result<T, StartError> {
    spawn_blocking(work)
        .await
        .map_err(std::io::Error::other)?
        .map_err(StartError::Disks)
}

impl Opening<'_> {
    /// The earlier node whose files are on the disks, if the data folder is empty.
    pub(super) async fn earlier_owner(&self) -> Result<Option<Owner>, StartError> {
        let disks = if Store::is_new(self.dir) {
            self.config.disks.clone()
        } else {
            Vec::new()
        };
        blocking(move || owner_of_disks(&disks)).await
    }

    /// Waits until a peer is a member of that network.
    pub(super) async fn await_network(
        &mut self,
        network: NetworkId,
        secret: &NetworkSecret,
    ) -> Result<(Plan, Vec<Entrance>), StartError> {
        let (id, greeter, credential) = greeter(self.fresh_key, &self.config.cluster, secret);
        let room = WaitingRoom::open(
            self.config,
            self.listener,
            self.fresh_key,
            Some(secret.clone()),
            Unreadiness::WaitingForPeers,
        )?;
        let reason = format!(
            "This node waits for a member of the network {network}: {NOT_EMPTY}. If no member is \
             left, {REMEDY}."
        );
        loop {
            let (round, entrances) = round_of(
                &mut greet_all(&self.config.peers, &greeter, &credential).await,
                secret,
            );
            if round.networks.contains(&network) {
                room.close().await;
                return Ok((
                    Plan {
                        network,
                        voters: Vec::new(),
                    },
                    entrances,
                ));
            }
            if room.explain(&reason) {
                tracing::warn!("{reason}");
            }
            self.announcer.announce(self.listener.local_addr()?, id);
            tokio::time::sleep(PAUSE).await;
        }
    }
}
