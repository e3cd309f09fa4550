//! Routes for the disks of this node besides its data folder.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, delete, get, put};
use gossip_cdn_schema::status::disks::{DiskArgument, DisksResponse};
use gossip_cdn_service::admin::disks::Addition;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth::may::{MayAdmin, MayReadNode, Membership};
use crate::errors::{HttpError, bad_query};
use crate::uncached_json;

/// Which disk to add.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdditionQuery {
    /// The absolute path of its folder on the node's machine, and perhaps `=` and the most bytes of
    /// files, such as `/mnt/disk4=4TB`.
    disk: String,
    /// With `true`, a new disk takes the place of the offline one at that path.
    #[serde(default)]
    replace: bool,
    /// With `true`, the disk of an earlier node is taken over, and the files on it that this node
    /// does not know are deleted.
    #[serde(default)]
    take_over: bool,
}

/// Which disk to remove.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RemovalQuery {
    /// The absolute path of its folder on the node's machine.
    disk: String,
    /// With `true`, the disk is removed without moving its files.
    #[serde(default)]
    force: bool,
}

fn parse_disk(text: &str) -> Result<DiskArgument, Error> {
    text.parse().map_err(|why| bad_query(format!("{why}.")))
}

/// Returns the disks of this node besides its data folder.
#[utoipa::path(
    tag = "node",
    responses((status = 200, description = "The disks, by their paths", body = DisksResponse)),
)]
#[get("/-/disks")]
pub(crate) async fn list_disks(_may: MayReadNode, service: Data<Service>) -> HttpResponse {
    uncached_json(service.disks())
}

/// Adds a disk to this node, or changes its size.
#[utoipa::path(
    tag = "node",
    params(AdditionQuery),
    responses(
        (status = 200, description = "The disk is in use", body = DisksResponse),
        (
            status = 409,
            description = "The disk cannot be used",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/disks")]
pub(crate) async fn add_disk(
    _may: MayAdmin<Membership>,
    query: Query<AdditionQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let addition = match (query.replace, query.take_over) {
        (false, false) => Addition::Plain,
        (true, false) => Addition::Replace,
        (false, true) => Addition::TakeOver,
        (true, true) => return Err(bad_query("Specify `replace` or `take_over`, not both.").into()),
    };
    service.add_disk(parse_disk(&query.disk)?, addition).await?;
    Ok(uncached_json(service.disks()))
}

/// Moves the files of a disk to the other disks of this node. Repeat the request until the disk is
/// no longer listed.
#[utoipa::path(
    tag = "node",
    params(RemovalQuery),
    responses(
        (
            status = 200,
            description = "The disk is being emptied, or is removed",
            body = DisksResponse,
        ),
        (
            status = 409,
            description = "The disk is unknown or offline, or the others lack room",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/disks")]
pub(crate) async fn remove_disk(
    _may: MayAdmin<Membership>,
    query: Query<RemovalQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service
        .remove_disk(parse_disk(&query.disk)?, query.force)
        .await?;
    Ok(uncached_json(service.disks()))
}
