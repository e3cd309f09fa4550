//! Tests of all kinds of content, on samples in which every field is set.

use serde_json::Value;

use super::*;
use crate::blocks::upload::{ChargedKey, ClientPart, Digests, Heir};
use crate::bucket::access::PublicAccessBlock;
use crate::bucket::cors::{CorsRule, CorsRules};
use crate::bucket::events::EventRule;
use crate::bucket::lifecycle::{Lifecycle, Rule};
use crate::bucket::site::{SiteSettings, StoredSite};
use crate::bucket::{BucketConfig, Incarnation};
use crate::encryption::Confidential;
use crate::grant::policy::Policy;
use crate::ids::NodeId;
use crate::item::ItemHasher;
use crate::object::archive::{ArchiveLink, Versioning};
use crate::object::checksum::ChecksumType;
use crate::object::checksum::{Algorithm, Checksum, Digest};
use crate::object::import::{ImportState, Imported};
use crate::object::lock::{DefaultRetention, LockMode, LockSettings, Period, Retention};
use crate::object::parts::Parts;
use crate::object::{Acl, Tags};
use crate::owner::OwnerId;
use crate::record::json;
use crate::record::{Record, version_size};
use crate::signing::Signature;
use crate::stamp::Stamp;
use crate::version::Version;
use crate::version::vector_clock::VectorClock;

const OWNER: OwnerId = OwnerId(7);

fn payload(kind: PayloadKind) -> Content {
    let hash = ContentHash::of(b"a");
    Content::Payload(Payload {
        hash,
        sha256: Some(Sha256Digest([1; 32])),
        list: Default::default(),
        size: MAX_SIZE,
        media_type: "a/\"b\"".into(),
        kind,
        encryption: Default::default(),
    })
}

fn tags() -> Tags {
    Tags([("name".to_owned(), "value".to_owned())].into())
}

fn object() -> Object {
    let checksum = Checksum {
        algorithm: Algorithm::Crc32,
        digest: Digest(vec![1; 4]),
        part_count: Some(1),
    };
    Object {
        bucket: "app".into(),
        key: "key".into(),
        headers: [("expires".into(), "never".into())].into(),
        etag: Some("tag".into()),
        parts: Parts::new(Some(Algorithm::Crc32), [(MAX_SIZE, Some(&checksum))]),
        checksum: Some(checksum),
        part_md5s: Digest(vec![1; 16]),
        upload: Some(upload_id()),
        acl: Some(Acl::Private),
        tags: tags(),
        retention: Some(Retention {
            mode: LockMode::Compliance,
            until: WallTime(9),
        }),
        legal_hold: Some(true),
        written: Some(Stamp(3)),
        has_id: true,
        is_archived: true,
        imported: Some(Imported {
            id: ObjectVersionId::Stamp(Stamp(3)),
            date: WallTime(0),
        }),
    }
}

fn upload_id() -> UploadId {
    UploadId::new(
        NodeId::from_public_key(&[1; 32]),
        true,
        WallTime(1),
        [1; 10],
    )
}

fn upload() -> Upload {
    let checksum = Some((Algorithm::Crc32, ChecksumType::Composite));
    let charged_to = Some(ChargedKey {
        key: 1,
        is_presigned: true,
    });
    Upload {
        id: upload_id(),
        object: object(),
        media_type: "a/b".into(),
        checksum,
        incarnation: Incarnation(1),
        charged_to,
        encrypted: None,
    }
}

/// A part of two blocks.
fn part() -> Content {
    let multipart = Some(ClientPart {
        bucket: "app".into(),
        digests: Digests {
            md5: [1; 16],
            checksum: object().checksum,
        },
    });
    let part = UploadPart {
        upload: upload_id(),
        number: 1,
        target: BlobId::of_key(OWNER, "app", "key"),
        multipart,
    };
    let extent = Extent::join([1, 2].map(|size| Block {
        hash: ContentHash::of(b"a"),
        size,
    }))
    .unwrap();
    Content::Payload(Payload::new(
        extent,
        String::new(),
        PayloadKind::Part(part.into()),
    ))
}

fn marker() -> DeleteMarker {
    DeleteMarker {
        bucket: "app".into(),
        key: "key".into(),
        written: Stamp(3),
        has_id: true,
        imported: None,
    }
}

fn bucket() -> BucketSettings {
    let texts = || vec!["text".to_owned()];
    let cors = CorsRule {
        id: None,
        origins: texts(),
        methods: texts(),
        headers: Some(texts()),
        exposed: None,
        max_age: Some(1),
    };
    let site = SiteSettings {
        domains: vec!["example.org".to_owned()],
        ..SiteSettings::default()
    };
    let config = BucketConfig {
        is_uncompressed: false,
        trash: None,
        public: ["img/".to_owned()].into(),
        is_listable: true,
        allows_public_uploads: true,
        ignores_acls: true,
        policy: Some(Policy::default()),
        public_access_block: Some(PublicAccessBlock {
            block_acls: true,
            ignore_acls: true,
            block_policy: true,
            ignore_policy: true,
        }),
        cors: Some(CorsRules(vec![cors])),
        site: Some(StoredSite::new(&site, Confidential::Plain(site.clone()))),
        max_bytes: Some(1),
        max_objects: Some(1),
        is_eventual: true,
        versioning: Some(Versioning::Enabled),
        lock: Some(LockSettings {
            default_retention: Some(DefaultRetention {
                mode: LockMode::Compliance,
                period: Period::Days(1),
            }),
        }),
        lifecycle: Lifecycle(
            vec![Rule {
                id: "rule".into(),
                prefix: Some("logs/".into()),
                days: Some(1),
                ..Rule::default()
            }]
            .into(),
        ),
        transition_minimum: Some("size".into()),
        max_retention_days: Some(1),
        encryption: Some(false),
        import: Some(ImportState::default()),
        events: vec![EventRule {
            webhook: "hook".into(),
            on: vec!["s3:ObjectCreated:*".into()],
            ..EventRule::default()
        }],
        tags: tags(),
    };
    BucketSettings {
        name: "app".into(),
        incarnation: Incarnation(5),
        created: Some(WallTime(1)),
        is_provisional: true,
        config,
        authors: None,
    }
}

fn versions() -> Vec<Version> {
    let blob = Blob {
        file_name: Some("\"a\"".into()),
        is_public: true,
        expires: Some(WallTime(u64::MAX)),
    };
    let contents = [
        Content::Tombstone,
        payload(PayloadKind::default()),
        payload(PayloadKind::Blob(blob)),
        payload(object().into()),
        Content::DeleteMarker(marker().into()),
        Content::Bucket(bucket().into()),
        Content::Upload(upload().into()),
        part(),
    ];
    let writer = NodeId::from_public_key(&[1; 32]);
    let signature = Signature([1; 64]);
    let mut versions = Vec::new();
    for content in contents {
        let plain = Version::new(
            Stamp(5),
            writer,
            content,
            VectorClock::from_iter([(writer, Stamp(5))]),
        );
        versions.push(plain.clone());
        versions.push(Version {
            shares_second: true,
            heir: Some(Box::new(Heir {
                blob: BlobId::of_key(OWNER, "app", "key"),
                clock: plain.clock.clone(),
            })),
            archive: Some(ArchiveLink::Of {
                key: BlobId::of_key(OWNER, "app", "key"),
                stamp: Stamp(4),
            }),
            leader: Some(writer),
            signature: Some(Box::new(signature)),
            more: [("name".to_owned(), "value".to_owned())].into(),
            ..plain
        });
    }
    versions
}

/// Every value that results from `change` at one place in `value`, with the JSON pointer of that
/// place.
fn mutations(value: &Value, change: impl Fn(&mut Value) -> bool) -> Vec<(String, Value)> {
    let mut pointers = vec![String::new()];
    let mut mutations = Vec::new();
    while let Some(pointer) = pointers.pop() {
        let mut changed = value.clone();
        let place = changed.pointer_mut(&pointer).unwrap();
        if let Some(fields) = place.as_object() {
            pointers.extend(fields.keys().map(|name| format!("{pointer}/{name}")));
        } else if let Some(members) = place.as_array() {
            pointers.extend((0..members.len()).map(|index| format!("{pointer}/{index}")));
        }
        if change(place) {
            mutations.push((pointer, changed));
        }
    }
    mutations
}

#[test]
fn a_version_reads_back_as_it_was_written_and_is_no_larger_than_its_estimate() {
    for version in versions() {
        let bytes = json::to_bytes(&version);
        assert_eq!(serde_json::from_slice::<Version>(&bytes).unwrap(), version);
        assert!(version_size(&version) >= bytes.len(), "{version:?}");
    }
}

#[test]
fn a_value_of_the_wrong_type_in_any_field_makes_the_whole_record_unreadable() {
    // No field is a fraction.
    let spoil = |place: &mut Value| {
        *place = 0.5.into();
        true
    };
    for version in versions() {
        for (pointer, spoiled) in mutations(&serde_json::to_value([version]).unwrap(), spoil) {
            assert!(
                serde_json::from_value::<Record>(spoiled).is_err(),
                "{pointer}"
            );
        }
    }
}

#[test]
fn an_unknown_field_at_any_depth_makes_the_whole_record_unreadable() {
    let extend = |place: &mut Value| {
        place
            .as_object_mut()
            .map(|fields| fields.insert("retension".into(), true.into()))
            .is_some()
    };
    for version in versions() {
        for (pointer, extended) in mutations(&serde_json::to_value([version]).unwrap(), extend) {
            assert!(
                serde_json::from_value::<Record>(extended).is_err(),
                "{pointer}"
            );
        }
    }
}

#[test]
fn an_unknown_lock_mode_acl_or_versioning_makes_the_whole_record_unreadable() {
    let text = serde_json::to_string(&versions()).unwrap();
    assert!(serde_json::from_str::<Record>(&text).is_ok());
    for word in ["\"COMPLIANCE\"", "\"private\"", "\"enabled\"", "\"crc32\""] {
        assert!(
            serde_json::from_str::<Record>(&text.replace(word, "\"other\"")).is_err(),
            "{word}"
        );
    }
}

#[test]
fn the_state_hash_covers_every_field_but_the_sha_256() {
    let change = |place: &mut Value| {
        *place = match place.take() {
            Value::Bool(flag) => (!flag).into(),
            Value::Number(number) => (number.as_u64().unwrap() ^ 1).into(),
            Value::String(mut text) => {
                let first = if !text.is_empty() && text.remove(0) == '0' {
                    '1'
                } else {
                    '0'
                };
                format!("{first}{text}").into()
            }
            Value::Null | Value::Array(_) | Value::Object(_) => return false,
        };
        true
    };
    let state = |version: Version| ItemHasher::new("test").state(&vec![version].into());
    for version in versions() {
        for (pointer, changed) in mutations(&serde_json::to_value(&version).unwrap(), change) {
            let Ok(changed) = serde_json::from_value::<Version>(changed) else {
                continue;
            };
            assert_eq!(
                state(changed) == state(version.clone()),
                pointer.ends_with("/sha256"),
                "{pointer}"
            );
        }
    }
}

#[test]
fn each_kind_of_content_fits_only_its_own_guid() {
    let guids = [
        BlobId::random(OWNER, [0xff; 16]),
        BlobId::of_key(OWNER, "app", "key"),
        BlobId::of_archived(OWNER, "app", "key", ObjectVersionId::Stamp(Stamp(3))),
        BlobId::of_key(OWNER, "app", ""),
    ];
    for (content, fits) in [
        (Content::Upload(upload().into()), [false; 4]),
        (part(), [false; 4]),
        (Content::Tombstone, [true; 4]),
        (payload(PayloadKind::default()), [true, false, false, false]),
        (
            payload(Object::new("app", "key").into()),
            [false, true, false, false],
        ),
        (payload(object().into()), [false, false, true, false]),
        (
            Content::DeleteMarker(marker().into()),
            [false, false, true, false],
        ),
        (
            Content::Bucket(bucket().into()),
            [false, false, false, true],
        ),
        (payload(Object::new("app", "").into()), [false; 4]),
        (payload(Object::new("ap", "pkey").into()), [false; 4]),
    ] {
        let expected = fits.map(|fits| {
            if fits {
                Ok(())
            } else {
                Err(ObjectError::Misplaced)
            }
        });
        assert_eq!(
            guids.map(|guid| content.fits(guid)),
            expected,
            "{content:?}"
        );
    }
}

#[test]
fn an_object_whose_parts_do_not_add_up_to_its_size_is_refused() {
    let object = Object {
        parts: Parts::new(None, [(5, None)]),
        ..Object::new("app", "key")
    };
    assert_eq!(
        payload(object.into()).fits(BlobId::of_key(OWNER, "app", "key")),
        Err(ObjectError::Inconsistent)
    );
}

#[test]
fn a_hidden_guid_takes_only_its_own_upload_or_part() {
    let guids = [
        upload_id().record(OWNER),
        upload_id().part(OWNER, 1),
        UploadId {
            uuid: uuid::Uuid::nil(),
            ..upload_id()
        }
        .part(OWNER, 1),
    ];
    for (content, fits) in [
        (Content::Tombstone, [true; 3]),
        (Content::Upload(upload().into()), [true, false, false]),
        (part(), [false, true, false]),
        (payload(PayloadKind::default()), [false; 3]),
    ] {
        assert_eq!(
            guids.map(|guid| content.fits(guid).is_ok()),
            fits,
            "{content:?}"
        );
    }
}

#[test]
fn a_file_whose_blocks_do_not_add_up_to_its_size_is_refused() {
    let longer = Payload {
        size: 4,
        ..part().payload().unwrap().clone()
    };
    assert_eq!(
        [part(), Content::Payload(longer)].map(|content| content.validate()),
        [Ok(()), Err(Malformed::BlocksDiffer)]
    );
}

#[test]
fn two_versions_with_the_longest_lists_fit_into_a_record() {
    let [block, plain] = [b"a", b"b"].map(|bytes| Block {
        hash: ContentHash::of(bytes),
        size: 1,
    });
    let extent = Extent::join(vec![
        crate::blocks::Segment {
            block,
            plain,
            encryption: None,
        };
        crate::blocks::MAX_BLOCKS
    ])
    .unwrap();
    let checksum = Checksum::new(Algorithm::Sha256, Digest(vec![1; 32]));
    let parts = Parts::new(Some(Algorithm::Sha256), vec![(2, Some(&checksum)); 10_000]);
    let object = Object {
        parts,
        part_md5s: Digest(vec![1; 160_000]),
        checksum: Some(checksum),
        ..Object::new("app", "key")
    };
    let version = Version {
        content: Content::Payload(Payload::new(extent, String::new(), object.into())),
        ..versions().remove(0)
    };
    assert_eq!(
        [2, 3].map(|count| crate::record::is_within_limits(&vec![version.clone(); count], 0)),
        [true, false]
    );
}
