//! Routes that control who belongs to a closed network: they create invitations, expel nodes and guests (invited
//! owners), and back up the owner's key.
//!
//! These routes work only on a node that has its owner's key.

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpResponse, post};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::admission::{Entrance, MAX_ENTRANCES, OwnerKey, Scope};
use gossip_cdn_protocol::model::owner::{self, Guest, MAX_NAME, OwnerId};
use gossip_cdn_protocol::{Member, MemberState, NodeId, WallTime};
use gossip_cdn_schema::members::{InvitationResponse, KeyBackup};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::NO_STORE;
use crate::auth::may::{MayAdmin, Membership, OwnerKeyExport};
use crate::errors::{
    HttpError, {self},
};

/// How long an invitation lasts if the request does not say.
const USUAL: Duration = Duration::from_secs(24 * 3600);
/// The longest time for which one can be made.
const LONGEST: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// What an invitation is for.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct InvitationQuery {
    /// The number of nodes that may join with the invitation. The default is 1.
    nodes: Option<u32>,
    /// How long the invitation is valid, in seconds. The default is one day.
    seconds: Option<u64>,
    /// Invites a guest (another party that runs its own nodes) under this name. The guest's first node joins with the
    /// invitation, and can then invite more nodes.
    owner: Option<String>,
    /// Whether the guest's nodes may vote in consensus on the message log. The default is false.
    #[serde(default)]
    vote: bool,
}

/// Creates an invitation to this closed network.
#[utoipa::path(tag = "node", params(InvitationQuery), responses(
    (status = 201, description = "The invitation", body = InvitationResponse),
    (status = 400, description = "The number of nodes is 0, or the validity period is out of range", content_type = "application/problem+json"),
    (status = 403, description = "The key is neither the admin key nor the root key", content_type = "application/problem+json"),
    (status = 409, description = "This node does not have its owner's key, or does not know its own address", content_type = "application/problem+json")))]
#[post("/invitations")]
pub(crate) async fn invite(
    _may: MayAdmin<Membership>,
    query: Query<InvitationQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let (nodes, span) = (query.nodes.unwrap_or(1), query.seconds.map_or(USUAL, Duration::from_secs));
    if nodes == 0 || span.is_zero() || span > LONGEST {
        return Err(Error::Invalid(
            "bad-invitation",
            "`nodes` must be at least 1, and `seconds` must be between one second and ten years.".to_owned(),
        )
        .into());
    }
    let (key, members) = (owner_key(&service)?, members(&service).await?);
    if service.settings.is_address_unknown {
        let why = "This node has not found an address at which other nodes can reach it. Restart it with --advertise http://HOST:PORT.";
        return Err(Error::Conflict("no-address", why.to_owned()).into());
    }
    let now = (service.wall)();
    let until = WallTime(now.0.saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)));
    let seed = clock::entropy().map_err(Error::internal)?;
    // A newcomer believes the first list of members that it gets, so it must get it from a node that it will trust.
    let is_trusted = |member: &&Member| members.first().is_some_and(|me| [me.owner(), OwnerId::FOUNDER].contains(&member.owner()));
    // They may all be hidden, so it also needs the guests that relay for this node.
    let is_relay = |member: &Member| members.first().is_some_and(|me| me.relays().contains(&member.id));
    let entrances = entrances(members.iter().filter(|member| is_trusted(member) || is_relay(member)));
    let invitation = match &query.owner {
        None if !query.vote => key.invite(seed, until, nodes, entrances),
        Some(name) if nodes == 1 => {
            let invited = key.invite_guest(seed, until, new_guest(name, query.vote, &members)?, entrances);
            invited.ok_or(Error::OtherOwner("Only the founder (the network's creator) can invite other owners."))?
        }
        None | Some(_) => {
            return Err(Error::Invalid(
                "bad-invitation",
                "`vote` requires `owner`, and `nodes` cannot be combined with `owner`.".to_owned(),
            )
            .into());
        }
    };
    let shown = InvitationResponse { invitation: invitation.to_string(), nodes, until: rfc3339(until) };
    Ok(HttpResponse::Created().insert_header(NO_STORE).json(shown))
}

/// Permanently expels a node from this closed network.
///
/// The other nodes reject its requests from then on. The data that it already stores is not erased.
#[utoipa::path(tag = "node", params(("id" = String, Path, description = "The member's node id")), responses(
    (status = 204, description = "The node was expelled, or had already been expelled"),
    (status = 404, description = "This node does not know any member with that id", content_type = "application/problem+json"),
    (status = 409, description = "This node does not have its owner's key, or was asked to expel itself", content_type = "application/problem+json")))]
#[post("/members/{id}/expel")]
pub(crate) async fn expel(_may: MayAdmin<Membership>, id: Path<String>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let id: NodeId = id.parse()?;
    let (key, members) = (owner_key(&service)?, members(&service).await?);
    let member = members.iter().find(|member| member.id == id).ok_or_else(|| errors::unknown_member(id))?;
    put_out(&service, &key, member, Scope::Node).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Permanently expels a guest (an invited owner) and all of its nodes.
///
/// The guest's blobs are not deleted, but the founder's nodes are then allowed to delete them.
#[utoipa::path(tag = "node", params(("name" = String, Path, description = "The guest's name")), responses(
    (status = 204, description = "The guest was expelled, or had already been expelled"),
    (status = 400, description = "This node does not know any guest with that name", content_type = "application/problem+json"),
    (status = 403, description = "This node does not belong to the founder (the network's creator)", content_type = "application/problem+json"),
    (status = 409, description = "This node does not have its owner's key", content_type = "application/problem+json")))]
#[post("/owners/{name}/expel")]
pub(crate) async fn expel_owner(_may: MayAdmin<Membership>, name: Path<String>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let (key, members) = (owner_key(&service)?, members(&service).await?);
    // Two invitations for one name make two guests.
    let guests: BTreeMap<_, _> = members.iter().filter(|member| is_of(member, &name)).map(|member| (member.owner(), member)).collect();
    if guests.is_empty() {
        return Err(Error::Invalid(
            "unknown-owner",
            "No invited owner has that name. Run `gossip-cdn member ls` to see the names.".to_owned(),
        )
        .into());
    }
    for member in guests.values() {
        put_out(&service, &key, member, Scope::Owner).await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Exports the secret key of this node's owner as a backup. Store it in a safe place.
#[utoipa::path(tag = "node", responses(
    (status = 200, description = "The key", body = KeyBackup),
    (status = 409, description = "This node does not have its owner's key", content_type = "application/problem+json")))]
#[post("/key/backup")]
pub(crate) async fn back_up(_may: MayAdmin<OwnerKeyExport>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    // Guests are entrances here, because theirs may be the only nodes that are left when the backup is needed.
    let key = owner_key(&service)?.backup(entrances(members(&service).await?.iter())).to_string();
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(KeyBackup { key }))
}

/// Records that the client has saved the exported key, which ends the reminders to back it up.
#[utoipa::path(tag = "node", responses(
    (status = 204, description = "Recorded"),
    (status = 409, description = "This node does not have its owner's key", content_type = "application/problem+json")))]
#[post("/key/backup/confirm")]
pub(crate) async fn confirm_backup(_may: MayAdmin<OwnerKeyExport>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    owner_key(&service)?;
    service.store.record_key_export((service.wall)()).await.map_err(Error::from)?;
    Ok(HttpResponse::NoContent().finish())
}

async fn put_out(service: &Service, key: &OwnerKey, member: &Member, scope: Scope) -> Result<Member, Error> {
    service.driver.expel(member.id, key.expel(member, scope)).await?.map_err(|error| errors::of_removal(error, member.id))
}

/// A guest of that name, with a number that no owner has.
fn new_guest(name: &str, votes: bool, members: &[Member]) -> Result<Guest, HttpError> {
    let bad = |detail: String| Err(Error::Invalid("bad-owner", detail).into());
    if !owner::is_name(name) {
        return bad(format!(
            "A guest name must start with a letter, have at most {MAX_NAME} lowercase letters, digits and hyphens, and not be `founder`."
        ));
    }
    if members.iter().any(|member| is_of(member, name) && !member.is_expelled()) {
        return bad(format!("The guest {name} already exists. To add nodes, the guest must create an invitation on its first node."));
    }
    loop {
        let [a, b, c, d, ..]: [u8; 32] = clock::entropy().map_err(Error::internal)?;
        let id = OwnerId(u32::from_be_bytes([a, b, c, d]));
        if members.iter().all(|member| member.owner() != id) {
            return Ok(Guest { id, name: name.to_owned(), votes });
        }
    }
}

fn is_of(member: &Member, guest: &str) -> bool {
    member.charter().is_some_and(|charter| charter.guest.name == guest)
}

fn owner_key(service: &Service) -> Result<OwnerKey, Error> {
    service.require_locked()?;
    let why = "This node does not have its owner's key. Use the node that created the network, a guest's first node, or a node \
               that joined with the output of `gossip-cdn key backup`.";
    service
        .store
        .identity()
        .node_credentials
        .and_then(|node_credentials| node_credentials.owner_key())
        .ok_or_else(|| Error::Conflict("no-owner-key", why.to_owned()))
}

/// All members, this node first.
async fn members(service: &Service) -> Result<Vec<Member>, Error> {
    Ok(service.driver.members().await?.into_iter().map(|view| view.member).collect())
}

/// Where a new node finds the first of these members. Those that need no relay come first.
fn entrances<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<Entrance> {
    let mut alive = Vec::from_iter(members.filter(|member| member.state == MemberState::Alive));
    alive.sort_by_key(|member| !member.relays().is_empty());
    alive.into_iter().take(MAX_ENTRANCES).map(|member| Entrance::new(member.id, member.address.clone())).collect()
}
