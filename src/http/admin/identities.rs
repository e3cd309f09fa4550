//! The routes that show and change policies, roles and providers, and that explain a decision. A
//! setup adds roles and providers.

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, put};
use gossip_cdn_protocol::model::grant::identity::Identities;
use gossip_cdn_schema::access::{ExplanationResponse, PolicyRequest};
use gossip_cdn_schema::setup::Setup;
use gossip_cdn_service::auth::set_policy;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::DryRunQuery;
use crate::auth;
use crate::auth::may::MayManageAccess;
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::uncached_json;

/// The request to explain.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExplainQuery {
    /// The id of a key, `role/NAME`, or `*` for a client without a key.
    who: String,
    /// An action, such as `s3:GetObject`.
    action: String,
    /// `BUCKET/KEY` or `BUCKET`. By default, the whole node.
    #[serde(default)]
    path: String,
}

/// Lists the policies, the roles and the providers, as a setup without secrets.
#[utoipa::path(
    tag = "access",
    responses((status = 200, description = "A setup with these three sections", body = Setup)),
)]
#[get("/-/identities")]
pub(crate) async fn list_identities(
    _may: MayManageAccess,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.barriers.pass().await?;
    Ok(uncached_json(gossip_cdn_setup::export_identities(
        &service,
    )?))
}

/// Adds or replaces a policy. It applies at once to the keys and the roles that name it.
#[utoipa::path(
    tag = "access",
    params(("name" = String, Path, description = "The name of the policy"), DryRunQuery),
    request_body = PolicyRequest,
    responses(
        (status = 204, description = "The live nodes have the policy"),
        (
            status = 400,
            description = "The policy cannot be enforced, and the old one stays",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/policies/{name}")]
pub(crate) async fn put_policy(
    _may: MayManageAccess,
    request: HttpRequest,
    name: Path<String>,
    query: Query<DryRunQuery>,
    JsonBody(body): JsonBody<PolicyRequest>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let change = |identities: &mut Identities| {
        let existing = identities.policies.get(name.as_str());
        // With `keep`, the client wants an error rather than to replace a different policy.
        if body.keep && existing.is_some_and(|policy| policy.text() != body.document) {
            let why = format!("Another policy has the name {name}.");
            return Err(Error::Conflict("policy-exists", why));
        }
        set_policy(identities, &name, &body.document)
    };
    let consent = auth::consent(&request);
    if query.dry_run {
        auth::note_routine(&request);
        service.check_identities_change(&consent, change).await?;
    } else {
        service.change_identities(&consent, change).await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Removes a policy.
#[utoipa::path(
    tag = "access",
    params(("name" = String, Path, description = "The name of the policy")),
    responses(
        (status = 204, description = "Removed"),
        (
            status = 409,
            description = "A key or a role names it",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/policies/{name}")]
pub(crate) async fn remove_policy(
    _may: MayManageAccess,
    request: HttpRequest,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service
        .remove_policy(&auth::consent(&request), &name)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Removes a role, which ends its sessions and their links.
#[utoipa::path(
    tag = "access",
    params(("name" = String, Path, description = "The name of the role")),
    responses((status = 204, description = "Removed")),
)]
#[delete("/-/roles/{name}")]
pub(crate) async fn remove_role(
    _may: MayManageAccess,
    request: HttpRequest,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.remove_role(&auth::consent(&request), &name).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Removes an identity provider.
#[utoipa::path(
    tag = "access",
    params(("name" = String, Path, description = "The name of the provider")),
    responses(
        (status = 204, description = "Removed"),
        (status = 409, description = "A role names it", content_type = "application/problem+json"),
    ),
)]
#[delete("/-/providers/{name}")]
pub(crate) async fn remove_provider(
    _may: MayManageAccess,
    request: HttpRequest,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service
        .remove_provider(&auth::consent(&request), &name)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Says whether a key or a role may do something, and which statement decides that.
#[utoipa::path(
    tag = "access",
    params(ExplainQuery),
    responses((status = 200, description = "The verdict", body = ExplanationResponse)),
)]
#[get("/-/explanation")]
pub(crate) async fn explain_access(
    _may: MayManageAccess,
    query: Query<ExplainQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let action = query.action.parse();
    let action = action.map_err(|why| Error::Invalid("bad-query", format!("{why}.")))?;
    let explanation = service.explain(&query.who, action, &query.path).await?;
    Ok(uncached_json(explanation))
}
