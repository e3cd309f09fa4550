//! `GET /blobs/{id}/versions`, which lists a blob's concurrent versions and explains which one won the conflict.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::{BlobId, Record};
use gossip_cdn_schema::blobs::{LiveVersion, Versions};
use gossip_cdn_schema::links::link_of;
use gossip_cdn_service::auth::{Principal, Resource};
use gossip_cdn_service::{Error, Service};

use crate::auth::may::{May, MayRead};
use crate::blobs::download::StaleQuery;
use crate::errors::HttpError;
use crate::links::base_url_of;

/// Lists the current version of a blob and any versions that conflict with it.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID"), StaleQuery),
    responses((status = 200, description = "The versions, starting with the current one", body = Versions),
        (status = 404, description = "The blob does not exist", content_type = "application/problem+json")))]
#[get("/blobs/{id}/versions")]
pub(crate) async fn versions(May(blob): MayRead<BlobId>, request: HttpRequest, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let winner = record.winner().ok_or(Error::UnknownBlob)?;
    let named = winner.content.payload().filter(|_| !service.is_foreign_object(blob));
    let now = service.now();
    let answer = Versions {
        id: blob.to_string(),
        url: link_of(&base_url_of(&request, &service.settings), blob, named),
        winner: winner.id().to_string(),
        reason: reason(&record),
        public: !service.settings.is_locked || service.allows(&Principal::Anonymous, Right::Read, Resource::Blob(blob)),
        acl: named.and_then(|payload| payload.object()?.acl).map(|acl| acl.name().to_owned()),
        versions: record.versions().iter().map(|version| LiveVersion::new(blob, version, now)).collect(),
    };
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-cache")).json(answer))
}

/// Explains which rule picked the winner, with the values that it compared.
fn reason(record: &Record) -> String {
    match record.versions() {
        [] => "The blob was never written.".to_owned(),
        [only] => {
            format!("Version {} is the only live version: it replaces all other writes that this node has seen.", only.id())
        }
        [winner, second, ..] if winner.writer.is_log() && !second.writer.is_log() => {
            "The ordered write won. A majority of the voters accepted it, so a concurrent write cannot override it.".to_owned()
        }
        [winner, second, ..] if winner.stamp > second.stamp => format!(
            "The later write won. The versions are concurrent, so their timestamps decide: timestamp {} from node {} is \
             later than timestamp {} from node {}.",
            winner.stamp, winner.writer, second.stamp, second.writer
        ),
        [winner, second, ..] => format!(
            "The higher node id won. The versions are concurrent and their timestamps are equal ({} and \
             {}), so the node ids decide: {} is higher than {}.",
            winner.stamp, second.stamp, winner.writer, second.writer
        ),
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Content, NodeId, Stamp, VectorClock, Version};

    use super::*;

    fn version(node: u8, stamp: u64) -> Version {
        let writer = NodeId::from_public_key(&[node; 32]);
        let stamp = Stamp(stamp);
        Version::new(stamp, writer, Content::Tombstone, VectorClock::from_iter([(writer, stamp)]))
    }

    #[test]
    fn the_reason_names_the_rule_both_stamps_and_both_writers() {
        let (a, b) = (version(1, 5), version(2, 9));
        let text = reason(&Record::from(vec![a.clone(), b.clone()]));
        for part in [&a.stamp.to_string(), &b.stamp.to_string(), &a.writer.to_string(), &b.writer.to_string(), "timestamps decide"] {
            assert!(text.contains(part), "{text}");
        }
        assert!(reason(&Record::from(vec![version(1, 7), version(2, 7)])).contains("timestamps are equal"));
        assert!(reason(&Record::from(vec![a])).contains("only live version"));
    }
}
