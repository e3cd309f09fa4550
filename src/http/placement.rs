//! Placement: the settings of the network, what each node gives, and the draining of this node.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, get, post};
use gossip_cdn_protocol::placement::layout::{LayoutChange, PlacementStatus};
use gossip_cdn_protocol::placement::{Site, suffice};
use gossip_cdn_protocol::{Node, Store as _};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_store::Store;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Context;
use super::auth::MayAdmin;
use super::errors::Fault;

/// Placement as this node sees it.
#[derive(Debug, Serialize, ToSchema)]
struct PlacementShown {
    /// How many nodes keep each payload: a number, or `all`.
    copies: String,
    /// After so many seconds other nodes take over from one that is dead or has left.
    away: u32,
    /// Bytes that this node gives to payloads.
    space: u64,
    /// Payloads that it keeps.
    kept: u64,
    /// Their bytes.
    kept_bytes: u64,
    /// Bytes of its cache.
    cached_bytes: u64,
    /// Payloads that it keeps or should keep, and that have too few copies on live nodes; at most 16,384 are counted.
    short: usize,
    /// Payloads that it will fetch, let go of, or count again; likewise.
    open: usize,
    /// Whether it is going through all payloads, so that both numbers may still grow.
    sweeping: bool,
    /// Whether it is being drained.
    draining: bool,
    /// The most copies that the other nodes could keep without this one.
    copies_elsewhere: usize,
    /// The nodes that keep payloads; none while `copies` is `all`.
    nodes: Vec<SiteShown>,
    /// The object store of this node, if it has one.
    object_store: Option<VaultShown>,
}

/// What a node has in its object store.
#[derive(Debug, Serialize, ToSchema)]
struct VaultShown {
    /// Bytes of the payloads there.
    bytes: u64,
    /// Those of them that are on the disk too.
    cached_bytes: u64,
    /// Bytes that wait on the disk to be sent.
    unsent_bytes: u64,
    /// Objects that wait to be deleted.
    undeleted: u64,
    /// Whether requests to it fail. Only the node's log says why, because the reason may quote an access key.
    failing: bool,
}

/// What a node gives.
#[derive(Debug, Serialize, ToSchema)]
struct SiteShown {
    /// Its id.
    id: String,
    /// Its base URL.
    address: String,
    /// Its owner, in a closed network.
    owner: Option<String>,
    /// If that is a guest: the bytes of the guest's blobs, copies counted.
    owner_uses: Option<u64>,
    /// Its zone.
    zone: Option<String>,
    /// Whether it is alive or suspect.
    live: bool,
    /// Bytes that it gives; 0 while it is drained.
    space: u64,
    /// It has room for at least so many bytes, and for less than three times as many.
    room: u64,
}

/// What to change.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PlacementQuery {
    /// How many nodes of the network keep each payload: 1 to 255, or `all`.
    copies: Option<String>,
    /// Seconds after which other nodes take over from one that is dead or has left.
    away: Option<u32>,
    /// Begins or ends the draining of this node. It cannot be combined with the others.
    drain: Option<bool>,
}

/// Shows the settings of the network, what its nodes give, and what this node keeps.
#[utoipa::path(tag = "node", responses((status = 200, description = "Placement", body = PlacementShown)))]
#[get("/-/placement")]
pub(super) async fn placement(context: Data<Context>) -> Result<HttpResponse, Problem> {
    Ok(answer(&context).await?)
}

/// Changes the settings of the network, or drains this node.
#[utoipa::path(tag = "node", params(PlacementQuery),
    responses((status = 200, description = "The change is on this node's disk, and spreads", body = PlacementShown),
    (status = 400, description = "The change is not possible", content_type = "application/problem+json"),
    (status = 403, description = "Only the founder's nodes change settings", content_type = "application/problem+json")))]
#[post("/-/placement")]
pub(super) async fn change_placement(
    _may: MayAdmin,
    query: Query<PlacementQuery>,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    let copies = query.copies.as_deref().map(str::parse).transpose().map_err(Fault::BadName)?;
    let change = match (copies.is_some() || query.away.is_some(), query.drain) {
        (true, None) => LayoutChange::Settings(copies, query.away),
        (false, Some(draining)) => LayoutChange::Drain(draining),
        _ => return Err(Fault::Bad("bad-query", "Give either drain, or copies and away.".to_owned()).into()),
    };
    context.driver.change_layout(change).await.map_err(Fault::from)?;
    Ok(answer(&context).await?)
}

/// Refuses an upload that wants more copies than the network keeps.
pub(super) async fn check_copies(context: &Context, wanted: usize) -> Result<(), Fault> {
    if wanted > 1
        && let Some(most) = context.driver.look(|node, _| node.settings().copies.number()).await?.filter(|most| wanted > *most)
    {
        let detail = format!("This network has copies={most}. Ask for no more, or run `gossip-cdn settings copies={wanted}`.");
        return Err(Fault::Bad("too-many-copies", detail));
    }
    Ok(())
}

async fn answer(context: &Context) -> Result<HttpResponse, Fault> {
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-store")).json(context.driver.look(|node, _| shown(node)).await?))
}

fn shown(node: &Node<Store>) -> PlacementShown {
    let (PlacementStatus { settings, sites, short, open, is_sweeping }, store) = (node.placement(), node.records().store());
    let others = || sites.iter().filter(|site| site.id != node.id() && site.offer.gives()).map(|site| site.owner);
    let usage = store.usage();
    PlacementShown {
        copies: settings.copies.to_string(),
        away: settings.away,
        space: store.space().given,
        kept: usage.payloads.saturating_sub(usage.cached),
        kept_bytes: usage.payload_bytes.saturating_sub(usage.cached_bytes),
        cached_bytes: usage.cached_bytes,
        short,
        open,
        sweeping: is_sweeping,
        draining: sites.iter().any(|site| site.id == node.id() && !site.offer.gives()),
        copies_elsewhere: (1..=u8::MAX.into()).take_while(|copies| suffice(others(), *copies)).count(),
        object_store: usage.vault.map(|vault| VaultShown {
            bytes: vault.bytes,
            cached_bytes: vault.spare_bytes,
            unsent_bytes: vault.unsent_bytes,
            undeleted: vault.doomed,
            failing: store.vault_fault().is_some(),
        }),
        nodes: sites.iter().filter_map(|site| site_shown(node, site)).collect(),
    }
}

fn site_shown(node: &Node<Store>, site: &Site) -> Option<SiteShown> {
    let member = node.membership().member(site.id)?;
    Some(SiteShown {
        id: site.id.to_string(),
        address: member.address.clone(),
        owner: member.owner_name().map(str::to_owned),
        owner_uses: node.contribution(site.owner, 0).map(|contribution| contribution.uses),
        zone: site.offer.zone.clone(),
        live: site.is_live,
        space: if site.offer.gives() { site.offer.space } else { 0 },
        room: site.offer.room,
    })
}
