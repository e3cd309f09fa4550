//! Tells the operator the settings that all nodes of an owner need, and keeps a drain from losing
//! the network secret.

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{Member, MemberState};
use gossip_cdn_schema::members::{NetworkSettings, RootKeyResponse};

use crate::{Error, Service};

/// The maximum number of members that are suggested as peers. A node finds all other members
/// through them.
const MAX_SUGGESTED: usize = 7;

impl Service {
    /// Returns the settings that another node of this owner needs: the network secret, the peers
    /// and the root key. If no peers are configured, some members are suggested instead.
    pub async fn network_settings(&self) -> Result<NetworkSettings, Error> {
        let secret = self.owner_key()?.secret().reveal();
        let members = self.claims().await?;
        let peers = if self.settings.peers.is_empty() {
            suggested_peers(members, self.buckets.owner)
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

    /// Refuses to drain this node if that would lose the network secret: the secret is only in its
    /// data folder and not in its configuration, and no other node that stays has it.
    pub(super) async fn check_drain_keeps_secret(&self) -> Result<(), Error> {
        let is_last_holder = self.driver.look(|node, _| {
            let members = node.membership();
            let candidates = node.placement().candidates;
            let has_other_holder = members.others().any(|(member, _)| {
                let is_draining = candidates
                    .iter()
                    .any(|candidate| candidate.id == member.id && candidate.offer.draining);
                let stays = member.state.is_live() && !is_draining;
                stays && members.is_own(member.id) && member.has_owner_key()
            });
            // A single node leaves no network behind that would need the secret.
            let has_other_members = members.others().next().is_some();
            members.me().has_owner_key() && has_other_members && !has_other_holder
        });
        if self.settings.has_configured_secret || !is_last_holder.await? {
            return Ok(());
        }

        let why = "Only this node's data folder has the network secret, without which no node can \
                   join. Before you drain it, run `gossip-cdn secret` on its machine, and restart \
                   another of your nodes with the settings that it prints.";
        Err(Error::Conflict("only-secret", why.to_owned()))
    }
}

/// Returns the addresses of some members that need no relay. Nodes of `owner` come first, and among
/// them those that have the owner's key.
fn suggested_peers(mut members: Vec<Member>, owner: OwnerId) -> Vec<String> {
    members.retain(|member| member.state != MemberState::Forgotten && member.relays().is_empty());
    // `false` sorts before `true`.
    members.sort_by_key(|member| (member.owner() != owner, !member.has_owner_key()));
    members
        .iter()
        .take(MAX_SUGGESTED)
        .map(|member| member.address.trim_start_matches("http://").to_owned())
        .collect()
}
