//! Membership routes: list the known nodes, connect to a new node, or remove a node that is gone
//! for good.

use actix_web::http::header;
use actix_web::web::{Data, Path};
use actix_web::{HttpRequest, HttpResponse, delete, get, post};
use gossip_cdn_schema::members::{Introduction, MemberResponse, Members};
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::Introduced;
use gossip_cdn_service::admin::consequences::Naming;

use crate::auth::may::{MayAdmin, MayReadNode, Membership};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::{auth, uncached_json};

/// Lists the members that this node knows, including itself.
#[utoipa::path(
    tag = "node",
    responses((status = 200, description = "The members", body = Members)),
)]
#[get("/-/members")]
pub(crate) async fn members(
    _may: MayReadNode,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let members = service.members().await?;
    Ok(uncached_json(Members { members }))
}

/// Connects this node to another node, given its address.
#[utoipa::path(
    tag = "node",
    request_body = Introduction,
    responses(
        (
            status = 200,
            description = "The other node responded and is now a member",
            body = MemberResponse,
        ),
        (status = 202, description = "The other node has not responded yet; this node will retry"),
        (
            status = 400,
            description = "The address is not a base URL, or the server at that address is not a \
                           Gossip CDN node",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The other node refused the connection, for example because it belongs \
                           to another cluster",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/members")]
pub(crate) async fn introduce(
    _may: MayAdmin<Membership>,
    introduction: JsonBody<Introduction>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    match service.introduce(&introduction.0.address).await? {
        Introduced::Member(member) => Ok(HttpResponse::Ok().json(member)),
        Introduced::Pending(address) => Ok(HttpResponse::Accepted()
            .insert_header((header::RETRY_AFTER, "5"))
            .json(serde_json::json!({ "address": address }))),
    }
}

/// Removes a member that is dead or has left from the membership list.
///
/// The other nodes stop contacting the removed member. It can still rejoin by contacting them.
#[utoipa::path(
    tag = "node",
    params(("id" = String, Path, description = "The member's node id")),
    responses(
        (status = 204, description = "The member was removed, or had already been removed"),
        (
            status = 400,
            description = "The id is not a valid node id",
            content_type = "application/problem+json",
        ),
        (
            status = 404,
            description = "This node does not know any member with that id",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The member may still be running (its state is `alive` or `suspect`), or \
                           is this node itself; or the majority of the voters needs it, and the \
                           request lacks the header `Confirm`",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/members/{id}")]
pub(crate) async fn forget(
    _may: MayAdmin<Membership>,
    request: HttpRequest,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let consent = auth::consent_with_naming(&request, Naming::Nothing);
    service.forget(&consent, id.parse()?).await?;
    Ok(HttpResponse::NoContent().finish())
}
