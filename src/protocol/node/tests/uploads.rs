//! Tests the write that completes a plain multipart upload, at the node where that upload began.

use crate::calls::{ClientCall, PersistId};
use crate::io::{Command, Input, Output, Persist, Reply, Write, WriteError};
use crate::model::blocks::upload::Upload;
use crate::model::bucket::{BucketConfig, BucketSettings, Incarnation};
use crate::model::condition::{Change, Precondition};
use crate::model::error::Rejection;
use crate::model::fixture;
use crate::model::ids::{BlobId, PublicKey};
use crate::model::object::Object;
use crate::model::object::upload_id::UploadId;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::time::{Now, WallTime};
use crate::model::version::Content;
use crate::node::{Config, Identity, Node};
use crate::store::memory::MemoryStore;
use crate::sync::records::MAX_PENDING;

const OWNER: OwnerId = OwnerId::FOUNDER;

fn upload_id() -> UploadId {
    UploadId::new(fixture::node(1), false, WallTime(0), [0; 10])
}

fn upload_record() -> BlobId {
    upload_id().record(OWNER)
}

fn target() -> BlobId {
    BlobId::of_key(OWNER, "app", "video")
}

/// Returns a node with an eventual bucket, in which it has begun the upload.
fn node_with_upload() -> Node<MemoryStore> {
    let identity = Identity {
        key: PublicKey([1; 32]),
        incarnation: 1,
    };
    let mut node = Node::new(
        Config::new("c", "http://127.0.0.1:1".into()),
        identity,
        vec![],
        vec![],
        MemoryStore::with_every_block(),
        [0; 32],
        Now::default(),
    )
    .unwrap();

    let config = BucketConfig {
        is_eventual: true,
        ..BucketConfig::default()
    };
    let settings = Content::Bucket(BucketSettings::new("app", Incarnation(1), config).into());
    let empty = Record::default();
    let record = Record::from(vec![fixture::write(&empty, fixture::node(2), 1, settings)]);
    let key = node.records.key(BlobId::of_key(OWNER, "app", ""));
    node.records.put(key, &empty, record, PersistId(0), false);

    let upload = Upload {
        id: upload_id(),
        object: Object::new("app", "video"),
        media_type: String::new(),
        checksum: None,
        incarnation: Incarnation(1),
        charged_to: None,
        encrypted: None,
    };
    let begin = Write::new(Some(upload_record()), Change::Begin(upload.into()));
    submit(&mut node, begin).unwrap();
    node
}

fn completion() -> Write {
    let mut object = Object::new("app", "video");
    object.upload = Some(upload_id());
    let mut payload = fixture::payload(1).payload().unwrap().clone();
    payload.kind = object.into();
    Write {
        sources: vec![upload_id().part(OWNER, 1), upload_record()],
        ..Write::new(Some(target()), Change::Put(payload))
    }
}

/// Submits a write, and returns its only persist of records, or its refusal.
#[expect(clippy::panic_in_result_fn, reason = "in a test a panic is the answer")]
fn submit(node: &mut Node<MemoryStore>, write: Write) -> Result<Persist, WriteError> {
    let mut out = Vec::new();
    let input = Input::Command(ClientCall(1), Command::Write(write));
    node.handle(Now::default(), input, &mut out);

    let mut results = Vec::new();
    for output in out {
        if let Output::Reply(_, Reply::Write(Err(error))) = output {
            results.push(Err(error));
        } else if let Output::Persist(persist) = output
            && !persist.records.is_empty()
        {
            results.push(Ok(persist));
        }
    }
    assert_eq!(results.len(), 1);
    results.remove(0)
}

fn is_live(node: &Node<MemoryStore>, blob: BlobId) -> bool {
    let key = node.records.key(blob);
    node.records.record(key).unwrap().is_live()
}

#[test]
fn one_persist_has_the_object_and_the_tombstone_of_its_upload() {
    let mut node = node_with_upload();
    let persist = submit(&mut node, completion()).unwrap();
    let [object, upload] = persist.records.as_slice() else {
        panic!("the persist has {} records", persist.records.len());
    };
    assert_eq!(object.key.blob, target());
    assert!(object.record.is_live());
    assert_eq!(upload.key.blob, upload_record());
    assert!(upload.record.winner().unwrap().content.is_tombstone());
}

#[test]
fn an_aborted_upload_cannot_be_completed() {
    let mut node = node_with_upload();
    submit(&mut node, Write::new(Some(upload_record()), Change::Delete)).unwrap();
    let refusal = submit(&mut node, completion()).err();
    assert_eq!(refusal, Some(Rejection::SourceGone.into()));
    assert!(!is_live(&node, target()));
}

#[test]
fn a_completion_whose_precondition_fails_leaves_the_upload_open() {
    let mut node = node_with_upload();
    let mut write = completion();
    write.condition.0.push(Precondition::Unchanged(Stamp(1)));
    assert!(submit(&mut node, write).is_err());
    assert!(is_live(&node, upload_record()));
}

#[test]
fn the_log_cannot_take_over_plain_parts() {
    let mut node = node_with_upload();
    let mut write = completion();
    write.condition.0.push(Precondition::Absent);
    let refusal = submit(&mut node, write).err();
    assert_eq!(refusal, Some(Rejection::SourceGone.into()));
    assert!(is_live(&node, upload_record()));
}

#[test]
fn a_completion_with_ordered_parts_waits_for_the_log() {
    let mut node = node_with_upload();
    let staging = UploadId::new(fixture::node(1), true, WallTime(0), [1; 10]);
    let write = Write {
        sources: vec![staging.part(OWNER, 1), upload_record()],
        ..completion()
    };
    let call = ClientCall(2);
    let input = Input::Command(call, Command::Write(write));
    node.handle(Now::default(), input, &mut Vec::new());
    assert!(node.request_of(call).is_some());
    assert!(is_live(&node, upload_record()) && !is_live(&node, target()));
}

#[test]
fn a_completion_needs_room_for_both_records() {
    let mut node = node_with_upload();
    node.records.reserve(MAX_PENDING - node.records.taken() - 1);
    let refusal = submit(&mut node, completion()).err();
    assert_eq!(refusal, Some(WriteError::Busy));
    assert!(is_live(&node, upload_record()) && !is_live(&node, target()));
}
