//! Membership routes: list the known nodes, connect to a new node, or remove a node that is gone for good.

use std::time::Duration;

use actix_web::http::header;
use actix_web::web::{Data, Path, Query};
use actix_web::{HttpResponse, delete, get, post};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::io::{CallError, MemberView};
use gossip_cdn_protocol::model::admission;
use gossip_cdn_protocol::model::layout::PlacementStatus;
use gossip_cdn_protocol::model::member::is_base_url;
use gossip_cdn_schema::members::{Introduction, MemberResponse, Members};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::NO_STORE;
use crate::admin::network::before;
use crate::auth::may::{MayAdmin, MayRead, Membership};
use crate::body::JsonBody;
use crate::errors::{
    HttpError, {self},
};

/// Lists the members that this node knows, including itself.
#[utoipa::path(tag = "node", responses((status = 200, description = "The members", body = Members)))]
#[get("/members")]
pub(crate) async fn members(_may: MayRead, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let members = describe(&service, &service.driver.members().await?).await?;
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(Members { members }))
}

/// Connects this node to another node, given its address.
#[utoipa::path(tag = "node", request_body = Introduction, responses(
    (status = 200, description = "The other node responded and is now a member", body = MemberResponse),
    (status = 202, description = "The other node has not responded yet; this node will retry"),
    (status = 400, description = "The address is not a base URL, or the server at that address is not a Gossip CDN node", content_type = "application/problem+json"),
    (status = 409, description = "The other node refused the connection, for example because it belongs to another cluster", content_type = "application/problem+json")))]
#[post("/members")]
pub(crate) async fn introduce(
    _may: MayAdmin<Membership>,
    introduction: JsonBody<Introduction>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let given = introduction.0.address;
    let address = given.strip_suffix('/').unwrap_or(&given).to_owned();
    if !is_base_url(&address) {
        let detail = "`address` must be a base URL with a scheme, host and port, such as http://127.0.0.1:7702.";
        return Err(Error::Invalid("bad-address", detail.to_owned()).into());
    }
    match service.driver.introduce(address.clone()).await? {
        Ok(member) => {
            let view = MemberView { member, is_self: false, last_heard: Some(Duration::ZERO) };
            Ok(HttpResponse::Ok().json(describe(&service, &[view]).await?.pop()))
        }
        Err(CallError::Unreachable | CallError::AnotherNode(_) | CallError::Busy) => {
            Ok(HttpResponse::Accepted().insert_header((header::RETRY_AFTER, "5")).json(serde_json::json!({ "address": address })))
        }
        Err(CallError::Refused(why)) => Err(Error::Conflict("other-cluster", format!("Cannot connect to the other node: {why}.")).into()),
        Err(CallError::Incompatible(why)) => {
            Err(Error::Conflict("other-release", format!("Cannot connect to the other node: {why}.")).into())
        }
        Err(CallError::Malformed(why)) => {
            let problem = errors::problem(&Error::Invalid("no-node", format!("The server at {address} is not a Gossip CDN node.")));
            Err(HttpError(problem.private(why)))
        }
    }
}

/// What may be given up with a member.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ForgetQuery {
    /// `true` forgets the member even if no other one has the owner key.
    without_owner_key: Option<bool>,
}

/// Removes a member that is dead or has left from the membership list.
///
/// The other nodes stop contacting the removed member. It can still rejoin by contacting them.
#[utoipa::path(tag = "node", params(("id" = String, Path, description = "The member's node id"), ForgetQuery), responses(
    (status = 204, description = "The member was removed, or had already been removed"),
    (status = 400, description = "The id is not a valid node id", content_type = "application/problem+json"),
    (status = 404, description = "This node does not know any member with that id", content_type = "application/problem+json"),
    (status = 409, description = "The member may still be running (its state is `alive` or `suspect`), is this node itself, or is the only one with the owner key", content_type = "application/problem+json")))]
#[delete("/members/{id}")]
pub(crate) async fn forget(
    _may: MayAdmin,
    id: Path<String>,
    query: Query<ForgetQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let id = id.parse::<NodeId>()?;
    if query.without_owner_key != Some(true) {
        service.check_forget_keeps_owner_key(id).await?;
    }
    let forgotten = service.driver.forget(id).await?;
    forgotten.map_err(|error| errors::of_removal(error, id))?;
    Ok(HttpResponse::NoContent().finish())
}

/// The zone of a node that takes part in placement.
pub(super) fn zone_of(placement: &PlacementStatus, id: NodeId) -> Option<String> {
    placement.candidates.iter().find(|candidate| candidate.id == id)?.offer.zone.clone()
}

async fn describe(service: &Service, views: &[MemberView]) -> Result<Vec<MemberResponse>, Error> {
    let (voters, placement) = (service.driver.status().await?.history.epoch.voters, service.driver.placement().await?);
    let (overbooked, now) = (admission::overbooked(views.iter().map(|view| &view.member)), (service.wall)());
    let describe = |MemberView { member, is_self, last_heard }: &MemberView| MemberResponse {
        id: member.id.to_string(),
        address: member.address.clone(),
        relays: member.relays().iter().map(ToString::to_string).collect(),
        owner: member.owner_name().map(str::to_owned),
        owner_number: member.owner_name().map(|_| format!("{:08x}", member.owner().0)),
        overbooked: overbooked.contains(&member.id),
        has_owner_key: member.has_owner_key(),
        state: member.into(),
        incarnation: member.incarnation,
        zone: zone_of(&placement, member.id),
        voter: voters.contains(&member.id),
        last_seen: is_self.then_some(Duration::ZERO).or(*last_heard).map(|ago| rfc3339(before(now, ago))),
        is_self: *is_self,
    };
    Ok(views.iter().map(describe).collect())
}
