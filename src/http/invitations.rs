//! Closed networks: inviting and expelling nodes and guests. Only a node that has its owner's key can do that.

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpResponse, post};
use gossip_cdn_protocol::admission::{Entrance, MAX_ENTRANCES, OwnerKey, Scope};
use gossip_cdn_protocol::owner::{self, Guest, MAX_NAME, OwnerId};
use gossip_cdn_protocol::{Member, MemberState, NodeId, WallTime};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::clock;
use gossip_cdn_server::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Context;
use super::auth::MayAdmin;
use super::errors::Fault;

/// How long an invitation lasts if the request does not say.
const USUAL: Duration = Duration::from_secs(24 * 3600);
/// The longest time for which one can be made.
const LONGEST: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// What an invitation is for.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct InvitationQuery {
    /// How many nodes may join with it; 1 by default.
    nodes: Option<u32>,
    /// For how many seconds it can be used; a day by default.
    seconds: Option<u64>,
    /// Invites another owner under this name. Its first node joins with the invitation, and invites the others.
    owner: Option<String>,
    /// Whether that owner's nodes may vote on messages; false by default.
    #[serde(default)]
    vote: bool,
}

/// An invitation.
#[derive(Debug, Serialize, ToSchema)]
struct InvitationShown {
    /// What the new node gets: `gossip-cdn node --join INVITATION`. Keep it secret.
    invitation: String,
    /// How many nodes may join with it.
    nodes: u32,
    /// When it ends.
    until: String,
}

/// The key of an owner.
#[derive(Debug, Serialize, ToSchema)]
struct KeyBackup {
    /// A node that starts with `--join` and this text has the key. It never ends; keep it secret.
    key: String,
}

/// Makes an invitation to this closed network.
#[utoipa::path(tag = "node", params(InvitationQuery), responses(
    (status = 201, description = "The invitation", body = InvitationShown),
    (status = 400, description = "No node, or a time beyond ten years", content_type = "application/problem+json"),
    (status = 403, description = "The token lacks the admin right", content_type = "application/problem+json"),
    (status = 409, description = "This node does not have its owner's key", content_type = "application/problem+json")))]
#[post("/invitations")]
pub(super) async fn invite(_may: MayAdmin, query: Query<InvitationQuery>, context: Data<Context>) -> Result<HttpResponse, Problem> {
    let (nodes, span) = (query.nodes.unwrap_or(1), query.seconds.map_or(USUAL, Duration::from_secs));
    if nodes == 0 || span.is_zero() || span > LONGEST {
        return Err(Fault::Bad("bad-invitation", "nodes must be at least 1, and seconds 1 to ten years.".to_owned()).into());
    }
    let (key, members) = (owner_key(&context)?, members(&context).await?);
    let now = (context.wall)();
    let until = WallTime(now.0.saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)));
    let seed = clock::entropy().map_err(Problem::internal)?;
    // A newcomer believes the first list of members that it gets, so it must get it from a node that it will trust.
    let is_trusted = |member: &&Member| members.first().is_some_and(|me| [me.owner(), OwnerId::FOUNDER].contains(&member.owner()));
    let entrances = entrances(members.iter().filter(is_trusted));
    let invitation = match &query.owner {
        None if !query.vote => key.invite(seed, until, nodes, entrances),
        Some(name) if nodes == 1 => {
            let invited = key.invite_guest(seed, until, new_guest(name, query.vote, &members)?, entrances);
            invited.ok_or(Fault::OtherOwner("Only the founder invites other owners."))?
        }
        None | Some(_) => return Err(Fault::Bad("bad-invitation", "vote goes with owner, and nodes does not.".to_owned()).into()),
    };
    let shown = InvitationShown { invitation: invitation.to_string(), nodes, until: rfc3339(until) };
    Ok(HttpResponse::Created().insert_header(("Cache-Control", "no-store")).json(shown))
}

/// Expels a member from this closed network, for good.
///
/// No other node listens to it any more. It keeps the copies that it has.
#[utoipa::path(tag = "node", params(("id" = String, Path, description = "The member's node id")), responses(
    (status = 204, description = "Expelled, or expelled already"),
    (status = 404, description = "This node knows no member with that id", content_type = "application/problem+json"),
    (status = 409, description = "This node does not have its owner's key, or is the member itself", content_type = "application/problem+json")))]
#[post("/members/{id}/expel")]
pub(super) async fn expel(_may: MayAdmin, id: Path<String>, context: Data<Context>) -> Result<HttpResponse, Problem> {
    let id: NodeId = id.parse().map_err(Fault::from)?;
    let (key, members) = (owner_key(&context)?, members(&context).await?);
    let member = members.iter().find(|member| member.id == id).ok_or(Fault::UnknownMember(id))?;
    put_out(&context, &key, member, Scope::Node).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Expels a guest with all its nodes, for good.
///
/// Its blobs stay, and the founder's nodes can delete them from now on.
#[utoipa::path(tag = "node", params(("name" = String, Path, description = "The guest's name")), responses(
    (status = 204, description = "Expelled, or expelled already"),
    (status = 400, description = "This node knows no guest of that name", content_type = "application/problem+json"),
    (status = 403, description = "This node does not belong to the founder", content_type = "application/problem+json"),
    (status = 409, description = "This node does not have its owner's key", content_type = "application/problem+json")))]
#[post("/owners/{name}/expel")]
pub(super) async fn expel_owner(_may: MayAdmin, name: Path<String>, context: Data<Context>) -> Result<HttpResponse, Problem> {
    let (key, members) = (owner_key(&context)?, members(&context).await?);
    // Two invitations for one name make two guests.
    let guests: BTreeMap<_, _> = members.iter().filter(|member| is_of(member, &name)).map(|member| (member.owner(), member)).collect();
    if guests.is_empty() {
        return Err(Fault::Bad("unknown-owner", "No guest has that name: `gossip-cdn members` lists nodes and owners.".to_owned()).into());
    }
    for member in guests.values() {
        put_out(&context, &key, member, Scope::Owner).await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Shows the key of this node's owner, to be kept in a safe place.
#[utoipa::path(tag = "node", responses(
    (status = 200, description = "The key", body = KeyBackup),
    (status = 409, description = "This node does not have its owner's key", content_type = "application/problem+json")))]
#[post("/key/backup")]
pub(super) async fn back_up(_may: MayAdmin, context: Data<Context>) -> Result<HttpResponse, Problem> {
    // Guests are entrances here, because theirs may be the only nodes that are left when the backup is needed.
    let key = owner_key(&context)?.backup(entrances(members(&context).await?.iter())).to_string();
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-store")).json(KeyBackup { key }))
}

async fn put_out(context: &Context, key: &OwnerKey, member: &Member, scope: Scope) -> Result<Member, Fault> {
    context.driver.expel(member.id, key.expel(member, scope)).await?.map_err(|fault| Fault::of_forgetting(fault, member.id))
}

/// A guest of that name, with a number that no owner has.
fn new_guest(name: &str, votes: bool, members: &[Member]) -> Result<Guest, Problem> {
    let bad = |detail: String| Err(Fault::Bad("bad-owner", detail).into());
    if !owner::is_name(name) {
        return bad(format!(
            "The name of a guest has up to {MAX_NAME} small letters, digits and hyphens, a letter first, and is not founder."
        ));
    }
    if members.iter().any(|member| is_of(member, name) && !member.is_expelled()) {
        return bad(format!("{name} is in the network already, and invites further nodes at the first of them."));
    }
    loop {
        let [a, b, c, d, ..]: [u8; 32] = clock::entropy().map_err(Problem::internal)?;
        let id = OwnerId(u32::from_be_bytes([a, b, c, d]));
        if members.iter().all(|member| member.owner() != id) {
            return Ok(Guest { id, name: name.to_owned(), votes });
        }
    }
}

fn is_of(member: &Member, guest: &str) -> bool {
    member.charter().is_some_and(|charter| charter.guest.name == guest)
}

fn owner_key(context: &Context) -> Result<OwnerKey, Fault> {
    context.store.identity().papers.and_then(|papers| papers.owner_key()).ok_or(Fault::NoOwnerKey)
}

/// All members, this node first.
async fn members(context: &Context) -> Result<Vec<Member>, Fault> {
    Ok(context.driver.members().await?.into_iter().map(|view| view.member).collect())
}

/// Where a new node finds the first of these members.
fn entrances<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<Entrance> {
    members
        .filter(|member| member.state == MemberState::Alive)
        .take(MAX_ENTRANCES)
        .map(|member| Entrance::new(member.id, member.address.clone()))
        .collect()
}
