//! Who may read an object. Anybody can compute its GUID, so the same rules hold for its key and for its GUID.
//!
//! 1. Everybody reads a public bucket. A private node asks for the read right if the bucket is another owner's.
//! 2. The other buckets of this node's owner need the read right. Those of other owners look as if they were not there.
//! 3. A tombstone names no bucket, so it counts as private, like an unknown GUID.

use actix_web::HttpRequest;
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::grant::Right;
use gossip_cdn_protocol::owner::OwnerId;

use super::{Reach, may};
use crate::http::errors::Fault;
use crate::http::{Audience, Context};

/// Checks that the client may read a bucket.
pub(super) fn may_read_bucket(request: &HttpRequest, context: &Context, owner: OwnerId, bucket: &str) -> Result<Reach, Fault> {
    may_read(request, context, owner != context.buckets.owner, is_public(context, owner, bucket)?)
}

/// Checks that the client may read the object with that GUID.
pub(super) fn may_read_object(request: &HttpRequest, context: &Context, blob: BlobId) -> Result<Reach, Fault> {
    may_read(request, context, is_foreign_object(context, blob), is_public_object(context, blob)?)
}

fn may_read(request: &HttpRequest, context: &Context, is_foreign: bool, is_public: bool) -> Result<Reach, Fault> {
    let settings = &context.settings;
    if is_public && !(is_foreign && settings.audience == Audience::Private) {
        return Ok(Reach::Public);
    }
    if is_foreign && !is_public && settings.closed {
        return Err(Fault::UnknownPath);
    }
    may(request, settings, Right::Read)?;
    Ok(if settings.is_read_freely() { Reach::Unguarded } else { Reach::Private })
}

/// Checks that a shared link of this node's owner may open a blob.
pub(in crate::http) fn may_share(context: &Context, blob: BlobId) -> Result<(), Fault> {
    if is_foreign_object(context, blob) && !is_public_object(context, blob)? { Err(Fault::Unknown) } else { Ok(()) }
}

/// Checks what a change by GUID needs besides its own right. Its answer tells whether the object is there, and the
/// object may hold the settings of a bucket.
pub(super) fn may_change_object(request: &HttpRequest, context: &Context, blob: BlobId) -> Result<(), Fault> {
    Ok(may(request, &context.settings, if is_foreign_object(context, blob) { Right::Admin } else { Right::Read })?)
}

/// Whether a blob lies in a bucket of another owner.
pub(in crate::http) fn is_foreign_object(context: &Context, blob: BlobId) -> bool {
    blob.is_of_key() && blob.owner() != Some(context.buckets.owner)
}

fn is_public(context: &Context, owner: OwnerId, bucket: &str) -> Result<bool, Fault> {
    Ok(context.buckets.of(owner).bucket(bucket)?.is_some_and(|bucket| bucket.is_public))
}

/// Whether a blob is live and lies in a public bucket.
pub(in crate::http) fn is_public_object(context: &Context, blob: BlobId) -> Result<bool, Fault> {
    let record = context.store.blob(blob)?.unwrap_or_default();
    let object = record.winner().and_then(|winner| winner.content.payload()?.object.as_ref());
    blob.owner().zip(object).map_or(Ok(false), |(owner, object)| is_public(context, owner, &object.bucket))
}
