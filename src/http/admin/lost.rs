//! `GET /-/lost`, which lists the blobs and objects whose content no live node keeps.
//!
//! Every node has every record, so any node can tell: it asks the live members about the payloads that it lacks itself.

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::io::MemberView;
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{ContentHash, MemberState, Payload, Store as _};
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::placement::LostPage;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::NO_STORE;
use crate::admin::members::is_answering;
use crate::auth::may::MayRead;
use crate::errors::HttpError;
use crate::links::origin_of;

/// How many payloads one request checks. That takes four rounds of calls.
const CHECKED: usize = 1024;
/// A page ends when it has so many entries, and lists at most so many blobs with the same content.
const MAX_LISTED: usize = 1000;

/// The query of a page.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct LostQuery {
    /// The pagination cursor: the value of `next` in the previous page.
    after: Option<String>,
}

/// Lists the blobs and objects whose content no live node keeps.
///
/// A page may be empty although `next` is set. If more than 1000 blobs have the same lost content, only 1000 are listed.
#[utoipa::path(tag = "node", params(LostQuery), responses((status = 200, description = "A page of lost blobs", body = LostPage),
    (status = 400, description = "The cursor is invalid", content_type = "application/problem+json")))]
#[get("/-/lost")]
pub(crate) async fn lost(
    _may: MayRead,
    request: HttpRequest,
    query: Query<LostQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let after = query.after.as_deref().map(str::parse::<ContentHash>).transpose()?;
    let missing = service.store.missing(after, CHECKED)?;
    let mut next = missing.get(CHECKED - 1).map(|last| last.hash);
    let (origin, mut blobs) = (origin_of(&request, &service.settings), Vec::new());
    // A payload that moves between two nodes can escape one count.
    for Missing { hash, .. } in without_holder(&service, without_holder(&service, missing).await?).await? {
        blobs.extend(naming(&service, &origin, hash)?);
        if blobs.len() >= MAX_LISTED {
            next = Some(hash);
            break;
        }
    }
    let absent = absent(&service.driver.members().await?);
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(LostPage { blobs, absent, next: next.map(|hash| hash.to_string()) }))
}

async fn without_holder(service: &Service, payloads: Vec<Missing>) -> Result<Vec<Missing>, Error> {
    let counts = service.driver.count(&payloads).await?;
    Ok(payloads.into_iter().zip(counts).filter(|(_, count)| *count == 0).map(|(payload, _)| payload).collect())
}

/// The live versions that name a payload now. A version that was replaced during the count is not among them.
fn naming(service: &Service, origin: &str, hash: ContentHash) -> Result<Vec<BlobResponse>, Error> {
    let (now, mut found) = ((service.wall)(), Vec::new());
    for key in service.store.claimants(hash, KeyHash(0), MAX_LISTED)?.into_iter().filter(|key| !service.is_foreign_object(key.blob)) {
        let record = service.store.record(key)?.unwrap_or_default();
        // The settings of a bucket are all in their record.
        let needs_it = |payload: &Payload| payload.hash == hash && !payload.is_settings();
        let version = record.versions().iter().find(|version| version.content.payload().is_some_and(needs_it));
        found.extend(version.map(|version| BlobResponse::new(origin, key.blob, version.id(), version.content.payload(), now)));
    }
    Ok(found)
}

/// The ids of the members that may come back with a copy.
fn absent(members: &[MemberView]) -> Vec<String> {
    let may_return = |view: &&MemberView| view.member.state != MemberState::Forgotten && !is_answering(view);
    members.iter().filter(may_return).map(|view| view.member.id.to_string()).collect()
}
