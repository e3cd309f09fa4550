//! Completing a multipart upload: its parts go through the store like one upload.
//!
//! 1. The parts are removed only after the object is durable. After a crash the client can complete again.
//! 2. The work goes on if the client gives up waiting. A repeated request waits for it.
//! 3. The object names its upload, so a repeated request succeeds for as long as that object is the winner. It
//!    still waits for the second copy, which the earlier request may not have got.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::object::TAG;
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_store::{Multipart, Plan, StoredPart};
use s3s::crypto::{Checksum as _, Md5};
use s3s::{S3Request, S3Response, dto};
use tokio::sync::{Mutex as Turns, OwnedMutexGuard};
use uuid::Uuid;

use super::checksums::{Algorithm, COMPOSITE, FULL, Facts, KIND, Summer, bad_digest, hex, with_checksum};
use super::conditions::{Preconditions, unwritten};
use super::errors::{Failure, failure};
use super::multipart::{MAX_PARTS, UploadId, find};
use super::read::facts_of;
use super::write::noted_tag;
use super::{Answer, Call, layout};
use crate::blobs::{Arrived, BlobFault, Blobs};

/// The fact that names the upload of an object.
const UPLOAD: &str = "upload";
/// Fewest bytes of a part that is not the last, as in S3.
const MIN_PART: u64 = 5 << 20;

/// The multipart uploads that are being completed or aborted.
pub struct Completions {
    tasks: Tasks,
    /// At most one entry for each request in flight.
    running: Mutex<BTreeMap<Uuid, Weak<Turns<()>>>>,
}

impl Completions {
    /// `tasks` finishes the work of clients that are gone.
    pub fn new(tasks: Tasks) -> Self {
        Self { tasks, running: Mutex::default() }
    }

    /// Waits until no other request ends that upload.
    pub(super) fn turn(&self, upload: Uuid) -> impl Future<Output = OwnedMutexGuard<()>> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|_, turns| turns.strong_count() > 0);
        let turns = running.get(&upload).and_then(Weak::upgrade).unwrap_or_default();
        running.insert(upload, Arc::downgrade(&turns));
        turns.lock_owned()
    }
}

pub(super) async fn complete_multipart_upload(
    call: &Call,
    request: S3Request<dto::CompleteMultipartUploadInput>,
) -> Answer<dto::CompleteMultipartUploadOutput> {
    let input = request.input;
    let upload = call.context.store.multipart(UploadId::read(&input.upload_id)?.upload);
    let turn = call.completions.turn(upload.id).await;
    let winner = call.context.buckets.object(&input.bucket, &input.key)?.map(|(_, payload)| facts_of(&payload).clone());
    let facts = match winner.filter(|facts| facts.get(UPLOAD) == Some(&upload.id.to_string())) {
        Some(facts) => {
            call.context.buckets.confirm(&input.bucket, &input.key).await?;
            remove(&upload).await;
            facts
        }
        None => complete(call, &input, turn).await?,
    };
    let (e_tag, checksum_type) = (noted_tag(&facts), facts.get(KIND).cloned().map(Into::into));
    let seen = call.request.connection_info();
    let location = Some(format!("{}://{}{}", seen.scheme(), seen.host(), call.request.uri().path()));
    let (bucket, key) = (Some(input.bucket), Some(input.key));
    Ok(S3Response::new(with_checksum!(
        facts,
        CompleteMultipartUploadOutput { bucket, key, location, e_tag, checksum_type, ..Default::default() }
    )))
}

/// Publishes the object, and returns its facts.
async fn complete(call: &Call, input: &dto::CompleteMultipartUploadInput, turn: OwnedMutexGuard<()>) -> Result<Facts, Failure> {
    let (context, bucket, key) = (call.context.clone(), &input.bucket, &input.key);
    let (upload, mut plan) = find(&context.store, &input.upload_id, bucket, key).await?;
    call.bucket(bucket)?;
    let named = input.multipart_upload.as_ref().and_then(|upload| upload.parts.as_deref()).unwrap_or_default();
    let parts = choose(named, &upload.parts(0, MAX_PARTS.into()).await.map_err(Failure::of_upload)?)?;
    let size: u64 = parts.iter().map(|part| part.size).sum();
    if input.mpu_object_size.is_some_and(|announced| announced.try_into() != Ok(size)) {
        return Err(failure!(InvalidRequest, "The parts have {size} bytes, not as many as the request says."));
    }
    if let Some((algorithm, sum)) = Algorithm::ALL.iter().find_map(|algorithm| Some((algorithm, call.header(algorithm.header())?))) {
        let kind = plan.object.facts.remove(KIND).unwrap_or_else(|| if sum.contains('-') { COMPOSITE } else { FULL }.to_owned());
        plan.object.facts = [(algorithm.header().to_owned(), sum.to_owned()), (KIND.to_owned(), kind)].into();
    }
    context.blobs.check_size(size)?;
    let (permit, expected) = (context.blobs.admit(size).await?, Preconditions::of(call));
    let (condition, needs_object) = (expected.condition(call, bucket, key)?, expected.tag.is_some());
    let work = call.completions.tasks.spawn(async move {
        let _held = (turn, permit);
        let (arrived, facts) = join(&context.blobs, &upload, plan, &parts).await?;
        context.buckets.put(arrived, condition).await.map_err(|fault| unwritten(fault, needs_object))?;
        remove(&upload).await;
        Ok(facts)
    });
    work.await.map_err(|_| BlobFault::Stopped)?
}

/// The parts that the client names, if they can make an object.
fn choose(named: &[dto::CompletedPart], stored: &[StoredPart]) -> Result<Vec<StoredPart>, Failure> {
    if !named.is_sorted_by_key(|part| part.part_number) {
        return Err(failure!(InvalidPartOrder, "List the parts in the order of their numbers."));
    }
    // A client that sent a part again may list it again. The last entry counts.
    let named = named.chunk_by(|one, other| one.part_number == other.part_number).filter_map(<[_]>::last);
    let parts = named.map(|named| {
        let (number, tag) = (named.part_number.unwrap_or_default(), named.e_tag.as_ref().map(dto::ETag::value));
        let part = stored.binary_search_by_key(&number, |part| part.number.into()).ok().map(|at| stored[at].clone());
        let part = part.filter(|part| part.facts.get(TAG).map(String::as_str) == tag);
        part.ok_or_else(|| failure!(InvalidPart, "Part {number} was not uploaded, or has another entity tag."))
    });
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    let (_, others) = parts.split_last().ok_or_else(|| failure!(MalformedXML, "List at least one part."))?;
    match others.iter().find(|part| part.size < MIN_PART) {
        Some(part) => Err(failure!(EntityTooSmall, "Part {} has less than 5 MiB, and is not the last.", part.number)),
        None => Ok(parts),
    }
}

/// Makes one payload of the parts. The checksum in the plan is the expected one, or empty.
async fn join(blobs: &Blobs, upload: &Multipart, plan: Plan, parts: &[StoredPart]) -> Result<(Arrived, Facts), Failure> {
    let Plan { mut object, media_type, .. } = plan;
    let algorithm = Algorithm::among(&object.facts);
    let composite = algorithm.filter(|_| object.facts.get(KIND).is_some_and(|kind| kind == COMPOSITE));
    let mut summer = Summer::new(algorithm.filter(|_| composite.is_none()));
    let bytes = stream::iter(0..parts.len()).flat_map(|at| upload.read_part(&parts[at])).map_err(Failure::of_upload);
    let stored = blobs.receive(bytes.inspect_ok(|chunk| summer.update(chunk)).boxed()).await?;
    if let Some((name, sum)) = composite.map_or_else(|| Ok(summer.finish()), |algorithm| sum_of_sums(algorithm, parts))? {
        let expected = object.facts.insert(name.clone(), sum.clone()).unwrap_or_default();
        // Some clients leave out the number of parts.
        if !expected.is_empty() && expected.split('-').next() != sum.split('-').next() {
            return Err(bad_digest(&name));
        }
    }
    let mut md5 = Md5::new();
    parts.iter().filter_map(|part| u128::from_str_radix(part.facts.get(TAG)?, 16).ok()).for_each(|tag| md5.update(&tag.to_be_bytes()));
    object.facts.insert(TAG.to_owned(), format!("{}-{}", hex(md5), parts.len()));
    object.facts.insert(UPLOAD.to_owned(), upload.id.to_string());
    layout::note(&mut object.facts, parts);
    let facts = object.facts.clone();
    Ok((Arrived::of_object(stored, media_type, object), facts))
}

/// The composite checksum, with the name of its header.
fn sum_of_sums(algorithm: Algorithm, parts: &[StoredPart]) -> Result<Option<(String, String)>, Failure> {
    let mut summer = Summer::new(Some(algorithm));
    for part in parts {
        let sum = part.facts.get(algorithm.header()).and_then(|sum| STANDARD.decode(sum).ok());
        summer.update(&sum.ok_or_else(|| failure!(InvalidPart, "Part {} has another kind of checksum than its upload.", part.number))?);
    }
    Ok(summer.finish().map(|(name, sum)| (name, format!("{sum}-{}", parts.len()))))
}

/// Removes the parts of a published object, if they are there. The sweep removes what this cannot.
async fn remove(upload: &Multipart) {
    if let Some(error) = upload.remove().await.err().filter(|error| error.kind() != std::io::ErrorKind::NotFound) {
        tracing::warn!(upload = %upload.id, "cannot remove the parts of a completed upload: {error}");
    }
}
