//! Tests how the leader judges the completion of a plain multipart upload.

use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;

use super::*;
use crate::io::Counters;
use crate::model::blocks::upload::{Upload, UploadPart};
use crate::model::bucket::Incarnation;
use crate::model::condition::{Condition, Precondition};
use crate::model::fixture;
use crate::model::ids::PublicKey;
use crate::model::layout::Layout;
use crate::model::object::Object;
use crate::model::object::upload_id::UploadId;
use crate::model::record::floors::Floor;
use crate::model::stamp::HybridClock;
use crate::model::time::{Now, WallTime};
use crate::model::version::PayloadKind;
use crate::node::{Config, Identity, Node};
use crate::placement::Placement;
use crate::placement::transfer::Transfers;
use crate::store::memory::MemoryStore;
use crate::wire::RecordEntry;

const OWNER: OwnerId = OwnerId::FOUNDER;

fn log() -> NodeId {
    NodeId::of_log(Uuid::nil(), None)
}

fn upload_id() -> UploadId {
    UploadId::new(fixture::node(2), false, WallTime(0), [0; 10])
}

fn upload_record() -> BlobId {
    upload_id().record(OWNER)
}

/// Returns the id under which the blocks of the upload were written again, as ordered parts.
fn staging_id() -> UploadId {
    UploadId::new(fixture::node(2), true, WallTime(0), [1; 10])
}

fn target() -> BlobId {
    BlobId::of_key(OWNER, "app", "video")
}

/// Returns the plain version with which the upload has begun.
fn beginning() -> Version {
    let upload = Upload {
        id: upload_id(),
        object: Object::new("app", "video"),
        media_type: String::new(),
        checksum: None,
        incarnation: Incarnation(1),
        charged_to: None,
        encrypted: None,
    };
    let content = Content::Upload(upload.into());
    fixture::write(&Record::default(), upload_id().node, 1, content)
}

/// Returns the plain tombstone with which the upload's node aborts it.
fn abort() -> Version {
    let record = Record::from(vec![beginning()]);
    fixture::write(&record, upload_id().node, 2, Content::Tombstone)
}

/// Returns the only block of the upload, as content of that kind.
fn block_as(kind: PayloadKind) -> Content {
    let mut payload = fixture::payload(1).payload().unwrap().clone();
    payload.kind = kind;
    Content::Payload(payload)
}

/// Returns the request that completes the upload, whose requester has that version of its record.
fn completion(seen: Version) -> WriteRequest {
    let mut object = Object::new("app", "video");
    object.upload = Some(upload_id());
    WriteRequest {
        id: RequestId {
            blob: target(),
            name: Uuid::nil(),
        },
        requester: upload_id().node,
        period: 0,
        content: block_as(object.into()),
        sources: vec![staging_id().part(OWNER, 1), upload_record()],
        condition: Condition(vec![Precondition::Absent]),
        bucket: None,
        seen: vec![RecordEntry {
            id: upload_record(),
            versions: vec![seen].into(),
        }],
        edit: None,
        cause: None,
        writer: None,
    }
}

/// Judges a request at a leader that has the ordered part, and the `known` version of the upload's
/// record. Returns the new versions by their blobs.
#[expect(clippy::panic_in_result_fn, reason = "in a test a panic is the answer")]
fn judge(
    request: &WriteRequest,
    known: Option<Version>,
) -> Result<BTreeMap<BlobId, Version>, Rejection> {
    let config = Config::new("c", "http://127.0.0.1:1".into());
    let placement = Placement::new(config.placement.clone(), Layout::default());
    let identity = Identity {
        key: PublicKey([1; 32]),
        incarnation: 1,
    };
    let store = MemoryStore::default();
    let now = Now::default();
    let node = Node::new(config, identity, vec![], vec![], store, [0; 32], now).unwrap();
    let mut cx = Context {
        now,
        time: node.network_time(),
        members: node.membership(),
        credentials: None,
        records: node.records(),
        log: node.log(),
        placement: &placement,
        transfers: &mut Transfers::default(),
        clock: &mut HybridClock::default(),
        rng: &mut ChaCha8Rng::seed_from_u64(0),
        counters: &mut Counters::default(),
        effects: Vec::new(),
    };

    let part = UploadPart {
        upload: staging_id(),
        number: 1,
        target: target(),
        multipart: None,
    };
    let content = block_as(PayloadKind::Part(part.into()));
    let part = fixture::write(&Record::default(), log(), 1, content);
    let mut judge = Judge::new(&cx, log(), &[], false);
    judge.unmerged.insert(staging_id().part(OWNER, 1), part);
    if let Some(version) = known {
        judge.unmerged.insert(upload_record(), version);
    }

    let outcomes = match judge.take_turn(&mut cx, request, &Record::default()) {
        Ok(outcomes) => outcomes,
        Err(NoVersion::Rejected(rejection)) => return Err(rejection),
        Err(_) => panic!("the request gets no verdict"),
    };
    let mut versions = BTreeMap::new();
    for outcome in outcomes {
        let version = outcome.verdict.version().unwrap();
        versions.insert(outcome.request.blob, version.clone());
    }
    Ok(versions)
}

/// Returns the tombstone with which a leader closes the upload that it knows only from the request.
fn closing() -> Version {
    let mut versions = judge(&completion(beginning()), None).unwrap();
    versions.remove(&upload_record()).unwrap()
}

#[test]
fn one_slot_has_the_object_and_the_tombstone_of_its_plain_upload() {
    let request = completion(beginning());
    let versions = judge(&request, None).unwrap();
    assert_eq!(versions.len(), 2);
    assert_eq!(versions[&target()].content, request.content);
    let tombstone = &versions[&upload_record()];
    assert!(tombstone.content.is_tombstone() && tombstone.dominates(&beginning()));
}

#[test]
fn an_upload_that_the_leader_cannot_see_is_not_completed() {
    let mut request = completion(beginning());
    request.seen.clear();
    assert_eq!(judge(&request, None), Err(Rejection::SourceGone));
}

#[test]
fn an_upload_that_either_node_knows_to_be_closed_is_not_completed() {
    let refusal = Err(Rejection::SourceGone);
    assert_eq!(judge(&completion(abort()), Some(beginning())), refusal);
    assert_eq!(judge(&completion(beginning()), Some(abort())), refusal);
    assert_eq!(judge(&completion(beginning()), Some(closing())), refusal);
}

#[test]
fn an_abort_that_the_leader_has_missed_leaves_the_upload_closed() {
    let record = Record::from(vec![closing(), abort(), beginning()]);
    assert_eq!(record.versions().len(), 2);
    for version in record.versions() {
        assert!(version.content.is_tombstone());
    }
}

#[test]
fn no_floor_removes_the_tombstone_of_a_plain_upload() {
    let mut floors = Floors::default();
    let floor = Floor {
        log: log(),
        stamp: Stamp::END,
    };
    floors.raise(1, floor);
    let tombstone = closing();
    assert!(!floors.vouch_for(&tombstone));
    assert!(!floors.collect(&Record::from(vec![tombstone])));
}

#[test]
fn a_write_of_a_guest_does_not_close_the_upload_of_another_owner() {
    let mut request = completion(beginning());
    request.id.blob = BlobId::of_key(OwnerId(10), "app", "video");
    let versions = judge(&request, Some(beginning())).unwrap();
    assert!(!versions.contains_key(&upload_record()));
}
