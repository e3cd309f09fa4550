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
use gossip_cdn_store::{OpenError, set_aside};

use super::Opening;
use super::founding::{PAUSE, new_greeter};
use crate::StartError;
use crate::peers::greet_all;

/// A day in milliseconds.
const DAY: u64 = 24 * 3600 * 1000;

impl Opening<'_> {
    /// Moves the damaged database aside, once a peer has confirmed that the network can do without
    /// it. `error` is the error from opening the database. Fails if the node must not repair
    /// itself.
    pub(super) async fn set_aside(&mut self, error: OpenError) -> Result<(), StartError> {
        let config = self.config;
        let Some(secrets) = &config.secrets else {
            return Err(error.into());
        };
        let secret = &secrets.current;
        let is_guest = secret.network_of_guest().is_some();
        if is_guest || config.peers.is_empty() {
            return Err(error.into());
        }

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
        if let Some(last_repair) = set_aside::last(self.dir)
            && crate::wall().0.abs_diff(last_repair.0) < DAY
        {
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
        let health = self.wait_for_majority(secret).await?;
        if !health.has_spare_copies {
            return Err(refusal("its network keeps only one copy of each file"));
        }

        let moved = set_aside::begin(self.dir, crate::wall()).map_err(|source| OpenError::Io {
            path: self.dir.to_owned(),
            source,
        })?;
        tracing::warn!(
            folder = %moved.display(),
            "set the damaged database aside; remove that folder when `gossip-cdn doctor` finds no \
             file at risk"
        );
        Ok(())
    }

    /// Waits until a peer confirms that the network has a majority without this node. Returns that
    /// peer's report on the network.
    async fn wait_for_majority(&mut self, secret: &NetworkSecret) -> Result<Health, StartError> {
        let (id, greeter, credential) = new_greeter(self.fresh_key, &self.config.cluster, secret);
        let greeter = greeter.wanting_health();
        let room = self.open_waiting_room(secret)?;
        room.set_reason(
            "The database of this node is damaged. It will repair itself when a majority of the \
             voters runs without it. If that is lost, run `gossip-cdn data recover` at an intact \
             node, or restore a backup.",
        );

        loop {
            let answers = greet_all(&self.config.peers, &greeter, &credential).await;
            for standing in answers.standings {
                if let Some(health) = trusted_health(standing, secret)
                    && health.has_majority
                {
                    room.close().await;
                    return Ok(health);
                }
            }
            self.announcer.announce(self.listener.local_addr()?, id);
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Extracts the report on the network's health from a peer's answer to a greeting. Returns `None`
/// unless the peer proves that it is a member under `secret`, and belongs to the network's founder
/// and not to a guest (another owner).
fn trusted_health(standing: Standing, secret: &NetworkSecret) -> Option<Health> {
    let Standing::Member(presence, health) = standing else {
        return None;
    };
    let member = presence.proven(secret.network_key())?;
    let is_guest = member.charter().is_some();
    if is_guest { None } else { health }
}
