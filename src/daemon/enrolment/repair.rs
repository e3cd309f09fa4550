//! Lets a node whose database is damaged set it aside and join its network again as a new node.
//!
//! 1. It needs the secret and a list of peers, and must not have a remote tier, whose objects only
//!    its database names.
//! 2. It changes nothing until a member confirms that the network has a majority without it, and
//!    keeps several copies. Meanwhile its peers do not count it as empty.
//! 3. No node does this twice in a day, because its disk is then probably failing.
//! 4. A read error is no damage. The node then exits, and changes nothing.

use gossip_cdn_protocol::model::admission::NetworkSecret;
use gossip_cdn_runtime::greeting::{Health, Standing};
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_store::{OpenError, set_aside};

use super::Opening;
use super::founding::{PAUSE, greeter};
use super::waiting_room::WaitingRoom;
use crate::StartError;
use crate::peers::greet_all;

/// A day in milliseconds.
const DAY: u64 = 24 * 3600 * 1000;

impl Opening<'_> {
    /// Sets the store aside after that error, or says why not.
    pub(super) async fn set_aside(&mut self, error: OpenError) -> Result<(), StartError> {
        let config = self.config;
        let secret = config
            .secrets
            .as_ref()
            .map(|secrets| &secrets.current)
            .filter(|secret| secret.network_of_guest().is_none());
        let Some(secret) = secret.filter(|_| !config.peers.is_empty()) else {
            return Err(error.into());
        };
        let refusal = |why: &str| {
            StartError::Config(format!(
                "the node does not repair itself, because {why}: {error}"
            ))
        };
        if config.remote_tier.is_some() {
            return Err(refusal("it has a remote tier (--remote-tier)"));
        }
        if self.state_file.meeting().is_some() {
            return Err(refusal("its data belongs to a second network"));
        }
        if set_aside::last(self.dir).is_some_and(|last| crate::wall().0.abs_diff(last.0) < DAY) {
            return Err(refusal(
                "it has done so within the last day, so its disk may be failing",
            ));
        }
        if let OpenError::Database { reason, .. } = &error {
            tracing::error!(
                reason,
                "the database is damaged, so the node asks its peers whether it may join again as \
                 a new node"
            );
        }
        if !self.wait_for_majority(secret).await?.has_spare_copies {
            return Err(refusal("its network keeps only one copy of each file"));
        }
        let moved = set_aside::begin(self.dir, crate::wall()).map_err(|source| OpenError::Io {
            path: self.dir.to_owned(),
            source,
        })?;
        tracing::warn!(folder = %moved.display(), "set the damaged database aside; remove that folder when `gossip-cdn doctor` finds no file at risk");
        Ok(())
    }

    async fn wait_for_majority(&mut self, secret: &NetworkSecret) -> Result<Health, StartError> {
        let (id, greeter, credential) = greeter(self.fresh_key, &self.config.cluster, secret);
        let greeter = greeter.wanting_health();
        let room = WaitingRoom::open(
            self.config,
            self.listener,
            self.fresh_key,
            Some(secret.clone()),
            Unreadiness::WaitingForPeers,
        )?;
        room.explain(
            "The database of this node is damaged. It will repair itself when a majority of the \
             voters runs without it. If that is lost, run `gossip-cdn data recover` at an intact \
             node, or restore a backup.",
        );
        let health_of = |standing: Standing| {
            let Standing::Member(presence, health) = standing else {
                return None;
            };
            health.filter(|health| {
                health.has_majority
                    && presence
                        .proven(secret.network_key())
                        .is_some_and(|claim| claim.charter().is_none())
            })
        };
        loop {
            if let Some(health) = greet_all(&self.config.peers, &greeter, &credential)
                .await
                .standings
                .into_iter()
                .find_map(health_of)
            {
                room.close().await;
                return Ok(health);
            }
            self.announcer.announce(self.listener.local_addr()?, id);
            tokio::time::sleep(PAUSE).await;
        }
    }
}
