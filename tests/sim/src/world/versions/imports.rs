//! An import and a client write the same key at different nodes, while nodes crash (proposal 0066).
//!
//! The import repeats all its writes, in a random order, before and after the client's. Whatever
//! was acknowledged to the client must be true at every node in the end.

use std::time::Duration;

use gossip_cdn_protocol::io::{Write, WriteError};
use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::condition::{Cause, Change};
use gossip_cdn_protocol::model::object::Tags;
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::edit::{Annotation, Edit, EditKind};
use gossip_cdn_protocol::model::object::import::{ImportState, Imported, Insertion};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Content, WallTime};
use rand::RngExt;
use rand::seq::SliceRandom;

use crate::client::{Bucket, KEYS};
use crate::traps::tombstones::FORGETFUL;
use crate::{ClientRequest, STRONG, World};

fn edit(bucket: &Bucket, key: usize, action: EditKind) -> ClientRequest {
    let edit = Edit {
        bucket: bucket.name.to_owned(),
        key: KEYS[key].to_owned(),
        action,
        clearance: Default::default(),
    };
    ClientRequest {
        write: Write {
            change: Change::Edit(Box::new(edit)),
            ..bucket.delete(key).write
        },
        bytes: None,
        seems_ordered: false,
    }
}

fn tag(bucket: &Bucket, key: usize, id: ObjectVersionId, by: &str) -> ClientRequest {
    let annotation = Annotation::Tags(Tags([("by".to_owned(), by.to_owned())].into()));
    edit(
        bucket,
        key,
        EditKind::Annotate {
            version: Some(id),
            annotation,
        },
    )
}

/// The writes of an import: two versions, and new tags for the first.
fn import(bucket: &Bucket, key: usize, ids: [ObjectVersionId; 2]) -> Vec<ClientRequest> {
    let put = |(id, number)| {
        bucket.put(key, number).with_object(|object| {
            object.imported = Some(Imported {
                id,
                date: WallTime(1),
            })
        })
    };
    let mut requests = Vec::from_iter(
        ids.into_iter()
            .zip(1..)
            .map(put)
            .chain([tag(bucket, key, ids[0], "import")]),
    );
    for request in &mut requests {
        request.write.cause = Some(Cause::Import(None));
    }
    requests
}

impl World {
    /// Runs the races of one seed.
    pub fn race_an_import(&mut self) {
        self.expect_derived_versions();
        if self.rng.random() {
            self.retain(FORGETFUL);
        }
        self.founds(0);
        self.acquainted(3);
        self.run_for(Duration::from_secs(5));
        let foreign = ["one", "two"].map(|id| id.parse().expect("any word is a version id"));
        for (bucket, versioning, ids) in [
            (&STRONG[0], None, [ObjectVersionId::Null; 2]),
            (&STRONG[1], Some(Versioning::Enabled), foreign),
        ] {
            let state = Some(ImportState {
                is_running: true,
                ..ImportState::default()
            });
            self.write_and_wait(
                0,
                bucket.make_with(BucketConfig {
                    versioning,
                    import: state,
                    ..BucketConfig::default()
                }),
            );
            let record_of_first = |key: usize| {
                versioning.map_or(bucket.keys[key], |_| {
                    BlobId::of_archived(OwnerId::FOUNDER, bucket.name, KEYS[key], ids[0])
                })
            };
            let import_first = |world: &mut World, key| {
                for request in import(bucket, key, ids) {
                    let written = world.write_and_wait(0, request);
                    world.checker.require(matches!(written, Some(Ok(_))), || {
                        format!("an import fails without a client: {written:?}")
                    });
                }
            };

            let put = bucket.put(0, 9);
            let hash = put.hash();
            race(
                self,
                import(bucket, 0, ids),
                put,
                bucket.keys[0],
                |content| content.payload().map(|payload| payload.hash) == hash,
            );
            import_first(self, 1);
            let has_tag = |content: &Content| {
                content
                    .object()
                    .is_some_and(|object| object.tags.0.get("by").is_some_and(|by| by == "client"))
            };
            race(
                self,
                import(bucket, 1, ids),
                tag(bucket, 1, ids[0], "client"),
                record_of_first(1),
                has_tag,
            );
            if versioning.is_some() {
                import_first(self, 2);
            }
            let delete = if versioning.is_some() {
                edit(bucket, 2, EditKind::Destroy(ids[0]))
            } else {
                bucket.delete(2)
            };
            race(
                self,
                import(bucket, 2, ids),
                delete,
                record_of_first(2),
                Content::is_tombstone,
            );
        }
    }

    /// An import adds the latest version of a key, and then sends the earlier ones to any nodes at
    /// once, again and again, while nodes crash. The key always shows the latest one, and all end
    /// up in their order.
    pub fn import_earlier_versions(&mut self) {
        self.expect_derived_versions();
        self.founds(0);
        self.acquainted(3);
        self.run_for(Duration::from_secs(5));
        let bucket = &STRONG[0];
        let import = Some(ImportState {
            is_running: true,
            ..ImportState::default()
        });
        self.write_and_wait(
            0,
            bucket.make_with(BucketConfig {
                versioning: Some(Versioning::Enabled),
                import,
                ..BucketConfig::default()
            }),
        );
        let ids: [ObjectVersionId; 4] = ["latest", "one", "two", "three"]
            .map(|id| id.parse().expect("any word is a version id"));
        let mut requests = Vec::new();
        // The last two claim the same place, as two imports with different listings would.
        for ((id, below), number) in ids
            .into_iter()
            .zip([None, Some(ids[0]), Some(ids[1]), Some(ids[1])])
            .zip(1..)
        {
            let mut request = bucket.put(0, number).with_object(|object| {
                object.imported = Some(Imported {
                    id,
                    date: WallTime(1),
                })
            });
            request.write.cause = Some(Cause::Import(
                below.map(|below| Insertion { below, skipped: 0 }),
            ));
            requests.push(request);
        }
        self.write_and_wait(0, requests[0].clone());
        for round in 0..4 {
            requests.shuffle(&mut self.rng);
            for request in &requests {
                let host = self.rng.random_range(0..3);
                self.write(host, request.clone());
            }
            if round < 2 {
                let pause = Duration::from_millis(self.rng.random_range(0..200));
                self.run_for(pause);
                let host = self.rng.random_range(0..3);
                self.kill(host, usize::MAX);
                self.start(host);
            }
            self.run_for(Duration::from_secs(10));
            for host in 0..3 {
                let current = self
                    .record(host, bucket.keys[0])
                    .winner()
                    .and_then(|winner| winner.content.version_id());
                self.checker.require(current == Some(ids[0]), || {
                    format!("at n{host} an import has made {current:?} current")
                });
            }
        }
        let mut blobs =
            ids.map(|id| BlobId::of_archived(OwnerId::FOUNDER, bucket.name, KEYS[0], id));
        blobs[0] = bucket.keys[0];
        for host in 0..3 {
            let [latest, one, two, three] = blobs.map(|blob| {
                self.record(host, blob)
                    .winner()
                    .map(|winner| winner.written())
            });
            let is_sorted =
                latest > one && one > two.max(three) && two != three && two.min(three).is_some();
            self.checker.require(is_sorted, || {
                format!("at n{host} the inserted versions are missing or out of order")
            });
        }
    }
}

/// Checks that `holds` is true of the content of `blob` afterwards.
fn race(
    world: &mut World,
    mut import: Vec<ClientRequest>,
    client: ClientRequest,
    blob: BlobId,
    holds: impl Fn(&Content) -> bool,
) {
    import.shuffle(&mut world.rng);
    let [importer, other, crashing] = [(); 3].map(|()| world.rng.random_range(0..3));
    for request in &import {
        world.write(importer, request.clone());
    }
    // S3 acknowledges the delete of a key that does not exist.
    let answer = world.write_and_wait(other, client);
    world.checker.require(
        matches!(answer, Some(Ok(_) | Err(WriteError::Rejected(_)))),
        || format!("invalid: the client got {answer:?}"),
    );
    world.kill(crashing, usize::MAX);
    world.start(crashing);
    world.run_for(Duration::from_secs(10));
    for request in import {
        world.write_and_wait(importer, request);
    }
    world.run_for(Duration::from_secs(5));
    for host in 0..3 {
        let stands = world
            .record(host, blob)
            .winner()
            .is_some_and(|winner| holds(&winner.content));
        world.checker.require(stands, || {
            format!("at n{host} an import has undone a client's write of {blob}")
        });
    }
}
