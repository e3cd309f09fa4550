//! Routes that control who belongs to a closed network: they create invitations, expel nodes and
//! guests (invited owners), and export the network secret.
//!
//! These routes work only on a node that has its owner's key.

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, post};
use gossip_cdn_schema::members::{InvitationResponse, NetworkSettings};
use gossip_cdn_server::request::note;
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::InvitationRequest;
use gossip_cdn_service::admin::consequences::Naming;
use serde::Deserialize;

use crate::auth;
use crate::auth::may::{MayAdmin, MayManageAccess, Membership, NewInvitation, OwnerKeyExport};
use crate::errors::HttpError;
use crate::{NO_STORE, uncached_json};

/// What an invitation is for.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct InvitationQuery {
    /// The number of nodes that may join with the invitation. The default is 1.
    nodes: Option<u32>,
    /// How long the invitation is valid, in seconds. The default is one day.
    seconds: Option<u64>,
    /// Invites a guest (another party that runs its own nodes) under this name. The guest's first
    /// node joins with the invitation, and can then invite more nodes.
    owner: Option<String>,
}

/// Creates an invitation to this closed network.
///
/// The invited node gets all data and keys. So this needs the admin key itself, and not a session
/// of it.
#[utoipa::path(
    tag = "node",
    params(InvitationQuery),
    responses(
        (status = 201, description = "The invitation", body = InvitationResponse),
        (
            status = 400,
            description = "The number of nodes is 0, or the validity period is out of range",
            content_type = "application/problem+json",
        ),
        (
            status = 403,
            description = "The key is not the node's admin key",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "This node does not have its owner's key, or does not know its own \
                           address",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/invitations")]
pub(crate) async fn invite(
    _may: MayAdmin<NewInvitation>,
    request: HttpRequest,
    query: Query<InvitationQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let InvitationQuery {
        nodes,
        seconds,
        owner,
    } = query.into_inner();
    let invitation = service
        .invite(
            &auth::principal(&request),
            InvitationRequest {
                nodes,
                seconds,
                guest: owner,
            },
        )
        .await?;
    note(&request, |details| {
        details.subject = Some(invitation.id.clone())
    });
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(invitation))
}

/// Revokes an invitation. The nodes that have joined with it stay.
#[utoipa::path(
    tag = "node",
    params(("id" = String, Path, description = "The invitation's id")),
    responses(
        (status = 204, description = "The invitation was revoked"),
        (
            status = 404,
            description = "There is no such invitation",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/invitations/{id}")]
pub(crate) async fn revoke_invitation(
    _may: MayManageAccess,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.revoke_invitation(id.parse()?).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Permanently expels a node from this closed network.
///
/// The other nodes reject its requests from then on. The data that it already stores is not erased.
#[utoipa::path(
    tag = "node",
    params(("id" = String, Path, description = "The member's node id")),
    responses(
        (status = 204, description = "The node was expelled, or had already been expelled"),
        (
            status = 404,
            description = "This node does not know any member with that id",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "This node does not have its owner's key, or was asked to expel itself; \
                           or no majority of the voters would remain, and the request lacks the \
                           header `Confirm`",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/members/{id}/expel")]
pub(crate) async fn expel(
    _may: MayAdmin<Membership>,
    request: HttpRequest,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let consent = auth::consent_with_naming(&request, Naming::Nothing);
    service.expel_node(&consent, id.parse()?).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Permanently expels a guest (an invited owner) and all of its nodes.
///
/// The guest's blobs are not deleted, but the founder's nodes are then allowed to delete them.
#[utoipa::path(
    tag = "node",
    params(("name" = String, Path, description = "The guest's name")),
    responses(
        (status = 204, description = "The guest was expelled, or had already been expelled"),
        (
            status = 400,
            description = "This node does not know any guest with that name",
            content_type = "application/problem+json",
        ),
        (
            status = 403,
            description = "This node does not belong to the founder (the network's creator)",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "This node does not have its owner's key; or the voters need the guest \
                           as their relay, and the request lacks the header `Confirm`",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/owners/{name}/expel")]
pub(crate) async fn expel_owner(
    _may: MayAdmin<Membership>,
    request: HttpRequest,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let consent = auth::consent_with_naming(&request, Naming::Nothing);
    service.expel_guest(&consent, &name).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Returns the settings that all nodes of this node's owner need: the network secret, the peers and
/// the root key.
#[utoipa::path(
    tag = "node",
    responses(
        (status = 200, description = "The settings", body = NetworkSettings),
        (
            status = 409,
            description = "This node is open, or was invited and does not have the secret",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/secret")]
pub(crate) async fn secret(
    _may: MayAdmin<OwnerKeyExport>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(service.network_settings().await?))
}
