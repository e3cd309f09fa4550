//! The live versions of a blob, and why one of them is the winner.

use actix_web::web::{Data, ReqData};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::{BlobId, Record, Version, WallTime};
use gossip_cdn_schema::blobs::{LiveVersion, Versions, written};
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_schema::links::link_of;
use gossip_cdn_service::{Error, Service};

use crate::errors::HttpError;
use crate::links::origin_of;

/// Lists the winner and its siblings.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID")),
    responses((status = 200, description = "The live versions, the winner first", body = Versions),
        (status = 404, description = "Unknown", content_type = "application/problem+json")))]
#[get("/blobs/{id}/versions")]
pub(crate) async fn versions(request: HttpRequest, blob: ReqData<BlobId>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let blob = blob.into_inner();
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let winner = record.winner().ok_or(Error::UnknownBlob)?;
    let named = winner.content.payload().filter(|_| !service.is_foreign_object(blob));
    let now = (service.wall)();
    let answer = Versions {
        id: blob.to_string(),
        url: link_of(&origin_of(&request, &service.settings), blob, named),
        winner: winner.id().to_string(),
        reason: reason(&record),
        versions: record.versions().iter().map(|version| shown(version, now)).collect(),
    };
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-cache")).json(answer))
}

fn shown(version: &Version, now: WallTime) -> LiveVersion {
    let payload = version.content.payload();
    LiveVersion {
        version: version.id().to_string(),
        clock: version.clock.iter().map(|(node, stamp)| (node.to_string(), stamp.to_string())).collect(),
        stamp: version.stamp.to_string(),
        created: written(version.stamp, now),
        origin: version.origin.to_string(),
        deleted: payload.is_none(),
        size: payload.map(|payload| payload.size),
        etag: payload.map(|payload| entity_tag(&payload.hash)),
        media_type: payload.map(|payload| payload.media_type.clone()),
        file_name: payload.and_then(|payload| payload.file_name.clone()),
        bucket: payload.and_then(|payload| Some(payload.object.as_ref()?.bucket.clone())),
        key: payload.and_then(|payload| Some(payload.object.as_ref()?.key.clone())),
        blake3: payload.map(|payload| payload.hash.to_string()),
        sha256: payload.map(|payload| payload.sha256.to_string()),
    }
}

/// Explains which rule picked the winner, with the values that it compared.
fn reason(record: &Record) -> String {
    match record.versions() {
        [] => "The blob was never written.".to_owned(),
        [only] => {
            format!("This is the only live version: its vector clock includes every other write that this node knows ({}).", only.id())
        }
        [winner, second, ..] if winner.origin.is_history() && !second.origin.is_history() => {
            "The conditional write won. A majority of the voters accepted it, so a concurrent write cannot override it.".to_owned()
        }
        [winner, second, ..] if winner.stamp > second.stamp => format!(
            "The later write won. None of the vector clocks includes another, so the greatest (stamp, origin) wins: stamp {} of origin {} is \
             greater than stamp {} of origin {}.",
            winner.stamp, winner.origin, second.stamp, second.origin
        ),
        [winner, second, ..] => format!(
            "Concurrent versions: none of their vector clocks includes another, so the greatest (stamp, origin) wins. The stamps are equal ({} and \
             {}), and origin {} is greater than origin {}.",
            winner.stamp, second.stamp, winner.origin, second.origin
        ),
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Content, NodeId, Stamp, VectorClock};

    use super::*;

    fn version(node: u8, stamp: u64) -> Version {
        let origin = NodeId::from_public_key(&[node; 32]);
        let stamp = Stamp(stamp);
        Version { stamp, origin, content: Content::Tombstone, clock: VectorClock::from_iter([(origin, stamp)]), more: Default::default() }
    }

    #[test]
    fn the_reason_names_the_rule_both_stamps_and_both_origins() {
        let (a, b) = (version(1, 5), version(2, 9));
        let text = reason(&Record::from(vec![a.clone(), b.clone()]));
        for part in [&a.stamp.to_string(), &b.stamp.to_string(), &a.origin.to_string(), &b.origin.to_string(), "greatest (stamp, origin)"] {
            assert!(text.contains(part), "{text}");
        }
        assert!(reason(&Record::from(vec![version(1, 7), version(2, 7)])).contains("The stamps are equal"));
        assert!(reason(&Record::from(vec![a])).contains("only live version"));
    }
}
