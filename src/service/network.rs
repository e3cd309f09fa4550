//! Queries about the network that the APIs need: its owners, live nodes, replication factor and
//! storage capacity.

mod recovery;

use futures_util::future::LocalBoxFuture;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::{Counting, MemberView};
use gossip_cdn_protocol::model::layout::rendezvous::{Candidate, suffice};
use gossip_cdn_protocol::model::layout::{PlacementStatus, capacity};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, MemberState, Node, NodeId, Store as _};
use gossip_cdn_schema::placement::{CapacityResponse, ObjectStoreResponse, PlacementResponse};
use gossip_cdn_store::Store;

use crate::shutdown::describe_block;
use crate::{Error, Service};

/// Most damaged blocks whose other copies are counted.
const MAX_DAMAGED: usize = 4096;

/// The state of the node where a multipart upload into an eventual bucket began.
#[derive(Debug)]
pub enum Home {
    /// It can take a request.
    Running(Target),
    /// It is down, stopping or starting, and may return in a moment.
    Away,
    /// It will not return.
    Forgotten,
    /// It belongs to another owner, or this node has not heard of it yet.
    Unknown,
}

/// Another node of this node's owner: its id, its state, and how to call it.
type OwnMember = (NodeId, MemberState, Target);

impl Service {
    /// Whether this node knows no other live member. This does not wait for the core.
    pub fn is_alone(&self) -> bool {
        self.driver.is_alone()
    }

    /// Whether members reach this node only through relays.
    pub async fn is_hidden(&self) -> Result<bool, Error> {
        Ok(self
            .driver
            .look(|node, _| !node.membership().me().relays().is_empty())
            .await?)
    }

    /// Whether this node trusts the member that has connected with that key; `None` if no member
    /// has it.
    pub fn trusts(&self, key: NodeId) -> Result<Option<bool>, Error> {
        Ok(self.driver.access()?.trusts(key).ok())
    }

    /// Whether this node tells that member the secrets of its owner, and takes them from it.
    pub async fn shares_secrets(&self, id: NodeId) -> Result<bool, Error> {
        Ok(self
            .driver
            .look(move |node, _| node.membership().shares_secrets(id))
            .await?)
    }

    /// The fingerprint of the owner's key, and the number of expulsions under it. A secret that the
    /// owner's nodes share is exposed when either changes.
    pub fn key_generation(&self) -> Result<(u32, usize), Error> {
        Ok(self.driver.access()?.key_generation())
    }

    /// The owner of that name. Fails with [`Error::UnknownPath`] if it has no node that is still a
    /// member.
    pub fn owner_named(&self, name: &str) -> Result<OwnerId, Error> {
        let access = self.driver.access()?;
        access.owner_named(name).ok_or(Error::UnknownPath)
    }

    /// The other live nodes of this node's owner, or only that one of them.
    pub async fn own_nodes(&self, only: Option<NodeId>) -> Result<Vec<Target>, Error> {
        let targets = self.driver.look(move |node, _| {
            let members = node.membership();
            let live = members
                .others()
                .filter(|(member, _)| member.state.is_live())
                .map(|(member, _)| member.id);
            live.filter(|id| members.is_own(*id) && only.is_none_or(|only| only == *id))
                .filter_map(|id| members.target(id))
                .collect()
        });
        Ok(targets.await?)
    }

    /// The nodes in a zone, including this one. Nodes do not say where they are while all of them
    /// keep everything.
    pub async fn nodes_in_zone(&self, zone: String) -> Result<Vec<NodeId>, Error> {
        let nodes = self.driver.look(move |node, _| {
            let candidates = node.placement().candidates;
            candidates
                .iter()
                .filter(|candidate| candidate.offer.zone.as_ref() == Some(&zone))
                .map(|candidate| candidate.id)
                .collect()
        });
        Ok(nodes.await?)
    }

    /// The other nodes of this node's owner that are not forgotten, each with its state.
    pub fn own_members(&self) -> LocalBoxFuture<'_, Result<Vec<OwnMember>, Error>> {
        Box::pin(self.own_members_unboxed())
    }

    async fn own_members_unboxed(&self) -> Result<Vec<OwnMember>, Error> {
        let members = self.driver.look(|node, _| {
            let members = node.membership();
            let own = members
                .others()
                .map(|(member, _)| member)
                .filter(|member| members.is_own(member.id) && !member.is_expelled());
            own.filter(|member| member.state != MemberState::Forgotten)
                .map(|member| (member.id, member.state, member.target()))
                .collect()
        });
        Ok(members.await?)
    }

    /// Another live node of this node's owner that has its share of the blocks of a blob's winner.
    pub async fn own_holder(&self, blob: BlobId) -> Result<Option<(NodeId, Target)>, Error> {
        for holder in self
            .driver
            .holders(blob)
            .await?
            .into_iter()
            .flat_map(|found| found.holders)
        {
            if let Some(target) = self.own_nodes(Some(holder.id)).await?.pop() {
                return Ok(Some((holder.id, target)));
            }
        }
        Ok(None)
    }

    /// The state of the node that has a multipart upload. If the request may not wait any longer,
    /// any live node counts as running, because one that is catching up can store a part.
    pub async fn home_of(&self, id: NodeId, may_wait: bool) -> Result<Home, Error> {
        if let Some(target) = self.own_nodes(Some(id)).await?.pop() {
            let is_running = !may_wait || self.peers.is_running(self.id(), &target).await;
            return Ok(if is_running {
                Home::Running(target)
            } else {
                Home::Away
            });
        }
        let home = self
            .driver
            .look(move |node, _| match node.membership().member(id) {
                Some(member) if member.state == MemberState::Forgotten => Home::Forgotten,
                Some(_) if node.membership().is_own(id) => Home::Away,
                Some(_) | None => Home::Unknown,
            });
        Ok(home.await?)
    }

    /// How many nodes keep each block; `None` if all do.
    pub async fn replication_factor(&self) -> Result<Option<usize>, Error> {
        Ok(self
            .driver
            .look(|node, _| node.settings().copies.number())
            .await?)
    }

    /// Refuses an upload that asks for more copies than the network keeps.
    pub async fn check_copies(&self, wanted: usize) -> Result<(), Error> {
        if wanted > 1
            && let Some(most) = self
                .replication_factor()
                .await?
                .filter(|most| wanted > *most)
        {
            let detail = format!(
                "This network's replication factor is copies={most}. Request at most that many \
                 copies, or run `gossip-cdn data settings copies={wanted}`."
            );
            return Err(Error::Invalid("too-many-copies", detail));
        }
        Ok(())
    }

    /// The replication settings, the capacity of each node, and what this node keeps.
    pub async fn placement(&self) -> Result<PlacementResponse, Error> {
        let placement = self.driver.look(|node, _| shown(node)).await?;
        let damaged = if placement.draining {
            self.damaged_without_copy().await?
        } else {
            0
        };
        let (unfinished_uploads, unfinished_bytes) = self.multipart.count()?;
        Ok(PlacementResponse {
            damaged,
            unfinished_uploads,
            unfinished_bytes,
            ..placement
        })
    }

    /// How many blocks were found damaged here, and are kept by no live node.
    async fn damaged_without_copy(&self) -> Result<usize, Error> {
        let mut blocks = Vec::new();
        for hash in self.store.damaged(MAX_DAMAGED)? {
            blocks.extend(describe_block(&self.store, hash)?.map(|(block, _)| block));
        }
        Ok(self
            .driver
            .count(&blocks, Counting::All)
            .await?
            .blocks
            .iter()
            .filter(|counted| counted.copies == 0)
            .count())
    }
}

/// Whether a member is this node, or is alive and has been heard since this node started.
pub fn is_answering(view: &MemberView) -> bool {
    view.is_self || view.member.state == MemberState::Alive && view.last_heard.is_some()
}

fn shown(node: &Node<Store>) -> PlacementResponse {
    let PlacementStatus {
        settings,
        candidates,
        short,
        open,
        is_sweeping,
    } = node.placement();
    let store = node.records().store();
    let others = || {
        candidates
            .iter()
            .filter(|candidate| candidate.id != node.id() && candidate.offer.gives())
            .map(|candidate| candidate.owner)
    };
    let usage = store.usage();
    PlacementResponse {
        copies: settings.copies.to_string(),
        away: settings.away,
        code: settings.code.map(|code| code.to_string()),
        code_error: settings
            .code
            .and_then(|code| capacity::check_nodes(code, &candidates).err())
            .map(|why| why.to_string()),
        cheapest_code: capacity::cheapest_code(settings.copies, &candidates)
            .map(|code| code.to_string()),
        usable_space: capacity::usable_space(settings, &candidates),
        shards: usage.shards,
        space: store.space().given,
        kept: usage.blocks.saturating_sub(usage.cached),
        kept_bytes: usage.block_bytes.saturating_sub(usage.cached_bytes),
        cached_bytes: usage.cached_bytes,
        unfinished_uploads: 0,
        unfinished_bytes: 0,
        damaged: 0,
        short,
        open,
        sweeping: is_sweeping,
        draining: node.is_draining(),
        copies_elsewhere: (1..=u8::MAX.into())
            .take_while(|copies| suffice(others(), *copies))
            .count(),
        object_store: usage.remote.map(|remote_tier| ObjectStoreResponse {
            bytes: remote_tier.bytes,
            cached_bytes: remote_tier.spare_bytes,
            unsent_bytes: remote_tier.unsent_bytes,
            undeleted: remote_tier.undeleted,
            failing: store.remote_error().is_some(),
        }),
        nodes: candidates
            .iter()
            .filter_map(|candidate| site_shown(node, candidate))
            .collect(),
    }
}

fn site_shown(node: &Node<Store>, candidate: &Candidate) -> Option<CapacityResponse> {
    let member = node.membership().member(candidate.id)?;
    Some(CapacityResponse {
        id: candidate.id.to_string(),
        address: member.address.clone(),
        owner: member.owner_name().map(str::to_owned),
        owner_uses: node
            .contribution(candidate.owner, 0)
            .map(|contribution| contribution.uses),
        zone: candidate.offer.zone.clone(),
        live: candidate.is_live,
        space: if candidate.offer.gives() {
            candidate.offer.space
        } else {
            0
        },
        room: candidate.offer.room,
    })
}
