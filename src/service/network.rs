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

/// The maximum number of damaged blocks whose other copies are counted.
const MAX_DAMAGED: usize = 4096;

/// The state of the node where a multipart upload into an eventual bucket began.
#[derive(Debug)]
pub enum Home {
    /// It can accept a request.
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
    /// Returns whether this node knows no other live member. This does not wait for the core.
    pub fn is_alone(&self) -> bool {
        self.driver.is_alone()
    }

    /// Returns whether other members reach this node only through relays.
    pub async fn is_hidden(&self) -> Result<bool, Error> {
        Ok(self
            .driver
            .look(|node, _| !node.membership().me().relays().is_empty())
            .await?)
    }

    /// Returns whether this node trusts the member that has connected with that key, or `None` if
    /// no member has the key.
    pub fn trusts(&self, key: NodeId) -> Result<Option<bool>, Error> {
        Ok(self.driver.access()?.trusts(key).ok())
    }

    /// Returns whether this node exchanges its owner's secrets with the member `id`.
    pub async fn shares_secrets(&self, id: NodeId) -> Result<bool, Error> {
        Ok(self
            .driver
            .look(move |node, _| node.membership().shares_secrets(id))
            .await?)
    }

    /// Returns the fingerprint of the owner's key, and the number of expulsions under that key.
    /// When either changes, a secret that the owner's nodes share counts as exposed.
    pub fn key_generation(&self) -> Result<(u32, usize), Error> {
        Ok(self.driver.access()?.key_generation())
    }

    /// Returns the owner with that name. Fails with [`Error::UnknownPath`] if none of its nodes is
    /// still a member.
    pub fn owner_named(&self, name: &str) -> Result<OwnerId, Error> {
        let access = self.driver.access()?;
        access.owner_named(name).ok_or(Error::UnknownPath)
    }

    /// Returns how to call the other live nodes of this node's owner. If `only` is given, the
    /// result has at most that node.
    pub async fn own_nodes(&self, only: Option<NodeId>) -> Result<Vec<Target>, Error> {
        let targets = self.driver.look(move |node, _| {
            let membership = node.membership();
            membership
                .others()
                .map(|(member, _)| member)
                .filter(|member| member.state.is_live() && membership.is_own(member.id))
                .filter(|member| only.is_none_or(|id| id == member.id))
                .filter_map(|member| membership.target(member.id))
                .collect()
        });
        Ok(targets.await?)
    }

    /// Returns the nodes in a zone, which may include this node. While every node keeps everything,
    /// nodes do not announce their zones.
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

    /// Returns the other nodes of this node's owner that are neither expelled nor forgotten, each
    /// with its state and how to call it.
    pub fn own_members(&self) -> LocalBoxFuture<'_, Result<Vec<OwnMember>, Error>> {
        Box::pin(self.own_members_unboxed())
    }

    /// Lists the other nodes of this node's owner that are neither expelled nor forgotten.
    async fn own_members_unboxed(&self) -> Result<Vec<OwnMember>, Error> {
        let members = self.driver.look(|node, _| {
            let membership = node.membership();
            membership
                .others()
                .map(|(member, _)| member)
                .filter(|member| membership.is_own(member.id))
                .filter(|member| !member.is_expelled() && member.state != MemberState::Forgotten)
                .map(|member| (member.id, member.state, member.target()))
                .collect()
        });
        Ok(members.await?)
    }

    /// Finds another live node of this node's owner that stores its share of the blocks of a blob's
    /// winning version.
    pub async fn own_holder(&self, blob: BlobId) -> Result<Option<(NodeId, Target)>, Error> {
        let Some(answer) = self.driver.holders(blob).await? else {
            return Ok(None);
        };
        for holder in answer.holders {
            if let Some(target) = self.own_nodes(Some(holder.id)).await?.pop() {
                return Ok(Some((holder.id, target)));
            }
        }
        Ok(None)
    }

    /// Returns the state of the node `id`, at which a multipart upload into an eventual bucket
    /// began. Only that node can continue such an upload.
    ///
    /// While the request `may_wait` for the node, a node that is stopping or catching up counts as
    /// away. After that, any live node counts as running, because a node that is catching up can
    /// store a part.
    pub async fn home_of(&self, id: NodeId, may_wait: bool) -> Result<Home, Error> {
        if let Some(target) = self.own_nodes(Some(id)).await?.pop() {
            if may_wait && !self.peers.is_running(self.id(), &target).await {
                return Ok(Home::Away);
            }
            return Ok(Home::Running(target));
        }

        // The node is not among the other live nodes of this owner, so find out why.
        let home = self.driver.look(move |node, _| {
            let membership = node.membership();
            match membership.member(id) {
                Some(member) if member.state == MemberState::Forgotten => Home::Forgotten,
                Some(_) if membership.is_own(id) => Home::Away,
                Some(_) | None => Home::Unknown,
            }
        });
        Ok(home.await?)
    }

    /// Returns how many nodes keep each block, or `None` if all nodes do.
    pub async fn replication_factor(&self) -> Result<Option<usize>, Error> {
        Ok(self
            .driver
            .look(|node, _| node.settings().copies.number())
            .await?)
    }

    /// Refuses an upload that asks for more copies than the network keeps.
    pub async fn check_copies(&self, requested: usize) -> Result<(), Error> {
        if requested > 1
            && let Some(factor) = self.replication_factor().await?
            && requested > factor
        {
            let detail = format!(
                "This network's replication factor is copies={factor}. Request at most that many \
                 copies, or run `gossip-cdn data settings copies={requested}`."
            );
            return Err(Error::Invalid("too-many-copies", detail));
        }
        Ok(())
    }

    /// Returns the replication settings, the capacity of each node, and what this node stores.
    /// Damaged blocks are counted only while this node is being drained.
    pub async fn placement(&self) -> Result<PlacementResponse, Error> {
        let placement = self.driver.look(|node, _| describe_placement(node)).await?;
        let damaged = if placement.draining {
            self.damaged_without_copy().await?
        } else {
            0
        };
        let (unfinished_uploads, unfinished_bytes) = self.multipart.count_unfinished()?;
        Ok(PlacementResponse {
            damaged,
            unfinished_uploads,
            unfinished_bytes,
            trash: self.trash_period()?.to_string(),
            ..placement
        })
    }

    /// Counts the blocks that are damaged at this node, and of which no live node has a copy.
    async fn damaged_without_copy(&self) -> Result<usize, Error> {
        let mut blocks = Vec::new();
        for hash in self.store.damaged(MAX_DAMAGED)? {
            if let Some((block, _version)) = describe_block(&self.store, hash)? {
                blocks.push(block);
            }
        }
        let counts = self.driver.count(&blocks, Counting::All).await?.blocks;
        Ok(counts.iter().filter(|count| count.copies == 0).count())
    }
}

/// Returns whether a member is this node, or is alive and has been heard since this node started.
pub fn is_answering(view: &MemberView) -> bool {
    view.is_self || (view.member.state == MemberState::Alive && view.last_heard.is_some())
}

/// Describes placement as the core knows it. The caller fills in the numbers of unfinished uploads
/// and damaged blocks, and the period of the trash.
fn describe_placement(node: &Node<Store>) -> PlacementResponse {
    let PlacementStatus {
        settings,
        candidates,
        short,
        open,
        is_sweeping,
    } = node.placement();
    let store = node.records().store();
    let usage = store.usage();

    let code_error = settings
        .code
        .and_then(|code| capacity::check_nodes(code, &candidates).err());
    let cheapest_code = capacity::cheapest_code(settings.copies, &candidates);
    let object_store = usage.remote.map(|remote_tier| ObjectStoreResponse {
        bytes: remote_tier.bytes,
        cached_bytes: remote_tier.spare_bytes,
        unsent_bytes: remote_tier.unsent_bytes,
        undeleted: remote_tier.undeleted,
        failing: store.remote_error().is_some(),
    });
    let nodes = candidates
        .iter()
        .filter_map(|candidate| describe_capacity(node, candidate))
        .collect();

    PlacementResponse {
        copies: settings.copies.to_string(),
        away: settings.away,
        code: settings.code.map(|code| code.to_string()),
        code_error: code_error.map(|why| why.to_string()),
        cheapest_code: cheapest_code.map(|code| code.to_string()),
        usable_space: capacity::usable_space(settings, &candidates),
        shards: usage.shards.saturating_sub(usage.trash.shards),
        space: store.space().given,
        kept: usage
            .blocks
            .saturating_sub(usage.cached + usage.trash.pieces),
        kept_bytes: usage
            .bytes_outside_trash()
            .saturating_sub(usage.cached_bytes),
        trash: String::new(),
        trash_bytes: usage.trash.size() + usage.trash.remote_bytes,
        cached_bytes: usage.cached_bytes,
        unfinished_uploads: 0,
        unfinished_bytes: 0,
        damaged: 0,
        short,
        open,
        sweeping: is_sweeping,
        draining: node.is_draining(),
        votes: node.log().is_counted_as_voter() && node.has_other_members(),
        relayed: node.dependent_members(),
        copies_elsewhere: max_copies_without(node.id(), &candidates),
        object_store,
        nodes,
    }
}

/// Returns the highest replication factor that the candidates could support without the node
/// `excluded`.
fn max_copies_without(excluded: NodeId, candidates: &[Candidate]) -> usize {
    let owners = candidates
        .iter()
        .filter(|candidate| candidate.id != excluded && candidate.offer.gives())
        .map(|candidate| candidate.owner);
    // Try 1, 2, 3 and so on, until the nodes no longer suffice. All nodes of a guest count as one
    // copy.
    (1..=usize::from(u8::MAX))
        .take_while(|copies| suffice(owners.clone(), *copies))
        .count()
}

/// Describes the space that a candidate for placement offers. Returns `None` if it is not a known
/// member.
fn describe_capacity(node: &Node<Store>, candidate: &Candidate) -> Option<CapacityResponse> {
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
