//! Tells the operator the settings that all nodes of an owner need, and keeps a drain from losing
//! the network secret.

use gossip_cdn_protocol::{Member, MemberState};
use gossip_cdn_schema::members::{NetworkSettings, RootKeyResponse};

use crate::{Error, Service};

/// Most members that are suggested as peers. The others find the network through these.
const MAX_SUGGESTED: usize = 7;

impl Service {
    /// The secret, the peers and the root key. The peers are those in the configuration, or else
    /// some members.
    pub async fn network_settings(&self) -> Result<NetworkSettings, Error> {
        let secret = self.owner_key()?.secret().reveal();
        let mut members = self.claims().await?;
        members
            .retain(|member| member.state != MemberState::Forgotten && member.relays().is_empty());
        members.sort_by_key(|member| {
            (
                member.owner() != self.buckets.owner,
                !member.has_owner_key(),
            )
        });
        let addresses = members
            .iter()
            .take(MAX_SUGGESTED)
            .map(|member| member.address.trim_start_matches("http://").to_owned());
        let peers = if self.settings.peers.is_empty() {
            addresses.collect()
        } else {
            self.settings.peers.clone()
        };
        let root_key = self.settings.root_key.as_ref().map(|key| RootKeyResponse {
            id: key.id.clone(),
            secret: key.secret.reveal().to_owned(),
        });
        Ok(NetworkSettings {
            secret,
            peers,
            root_key,
        })
    }

    /// Refuses to drain this node if the secret is only in its data folder, and no other node that
    /// stays has it.
    pub(super) async fn check_drain_keeps_secret(&self) -> Result<(), Error> {
        let is_needed = self.driver.look(|node, _| {
            let members = node.membership();
            let candidates = node.placement().candidates;
            let is_drained = |id| {
                candidates
                    .iter()
                    .any(|candidate| candidate.id == id && candidate.offer.draining)
            };
            let keeps = |member: &Member| {
                members.is_own(member.id)
                    && member.has_owner_key()
                    && member.state.is_live()
                    && !is_drained(member.id)
            };
            // A single node leaves no network behind.
            members.me().has_owner_key()
                && members.others().next().is_some()
                && !members.others().any(|(member, _)| keeps(member))
        });
        if self.settings.has_configured_secret || !is_needed.await? {
            return Ok(());
        }
        let why = "Only this node's data folder has the network secret, without which no node can \
                   join. Before you drain it, run `gossip-cdn secret` on its machine, and restart \
                   another of your nodes with the settings that it prints.";
        Err(Error::Conflict("only-secret", why.to_owned()))
    }
}
