//! Tests what a guest can learn from the records of the founder, even with modified software.
//! `tests/s3/test_encryption.py` has the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use gossip_cdn_cluster::{Node, ROOT, eventually, site_in_front_of};
use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::model::encryption::PayloadEncryption;
use gossip_cdn_protocol::model::item::ItemHasher;
use gossip_cdn_protocol::model::version::{Blob, PayloadKind};
use gossip_cdn_protocol::{BlobId, Content, Payload, Persist, Record, VectorClock, Version};
use gossip_cdn_store::{Options, Store};
use walkdir::WalkDir;

use super::closed::{join, run};
use crate::sites::folder::Folder;
use crate::virtual_time;

const CLUSTER: &str = "gossip-cdn";
const CONTENT: &[u8] = b"\xff\xd8\xff the private content";
/// The base64 of a thumbnail with the text `private`.
const THUMBNAIL: (&str, &str) = ("x-amz-meta-gossip-cdn-thumbnail", "/9j/cHJpdmF0ZQ==");

fn guest_of(founder: &Node) -> Node {
    join(&run(founder, &["invite", "--owner", "ada"]))
}

fn await_records(founder: &Node, guest: &Node) {
    eventually("the guest has everything", || {
        guest.root() == founder.root() && guest.status()["blocks"] == founder.status()["blocks"]
    });
}

/// Returns `stolen` as a public blob, and as an object, with and without its encrypted fields.
fn forgeries_of(stolen: &Payload, store: &Store) -> Vec<(BlobId, Payload)> {
    let guest = store.identity().owner();
    let as_blob = Payload {
        kind: PayloadKind::Blob(Blob {
            is_public: true,
            ..Blob::default()
        }),
        ..stolen.clone()
    };
    let without_fields = Payload {
        encryption: PayloadEncryption::None,
        ..as_blob.clone()
    };
    let common = |byte| BlobId(uuid::Builder::from_random_bytes([byte; 16]).into_uuid());
    vec![
        (BlobId::of_key(guest, "docs", "a.jpg"), stolen.clone()),
        (BlobId::random(guest, [1; 16]), as_blob.clone()),
        (BlobId::random(guest, [2; 16]), without_fields.clone()),
        (common(3), as_blob),
        (common(4), without_fields),
    ]
}

/// Signs the `chosen` forgeries of the record `original` with the key of `guest`, and puts them
/// into its database. Returns their GUIDs.
fn forge(guest: &mut Node, original: BlobId, chosen: Range<usize>) -> Vec<BlobId> {
    guest.server.terminate();
    let (store, writer) = Store::open(&guest.data, Options::small(CLUSTER, [0; 32])).unwrap();
    let identity = store.identity();
    let stolen = store.blob(original).unwrap().unwrap();
    let stolen = stolen.winner().unwrap();
    let hasher = ItemHasher::new(CLUSTER);

    let mut persist = Persist::default();
    for (blob, payload) in forgeries_of(stolen.content.payload().unwrap(), &store).drain(chosen) {
        let mut clock = VectorClock::default();
        clock.include(identity.id, stolen.stamp);
        let mut version = Version::new(stolen.stamp, identity.id, Content::Payload(payload), clock);
        let credentials = store.identity().credentials().unwrap();
        credentials.sign_version(blob, &mut version);
        let record = Record::from(vec![version]);
        persist.records.push(RecordChange {
            key: hasher.key(blob),
            state: hasher.state(&record),
            record,
        });
    }

    let guids = Vec::from_iter(persist.records.iter().map(|change| change.key.blob));
    let (reply, _durable) = tokio::sync::oneshot::channel();
    store.try_room().unwrap().persist(persist, reply);
    store.close();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(writer.run()).unwrap();
    drop(store);
    guest.restart();
    guids
}

#[test]
fn a_guest_who_publishes_the_blocks_of_the_founder_gets_no_plain_byte() {
    let founder = Node::locked_with(&["--copies", "all"]);
    let mut guest = guest_of(&founder);
    founder.write("/docs/other", b"other");
    founder.as_admin("PATCH", "/-/buckets/docs?encryption=true");
    founder.ask_with(ROOT, "PUT", "/docs/a.jpg", &[THUMBNAIL], Some(CONTENT));
    // These reads also warm the caches.
    for path in ["/docs/a.jpg", "/docs/a.jpg?thumbnail", "/docs/?zip"] {
        let body = founder.read(path).body;
        assert!(String::from_utf8_lossy(&body).contains("private"), "{path}");
    }
    let digest = blake3::hash(CONTENT).to_string();
    let original = BlobId(founder.guid_of("/docs/a.jpg").parse().unwrap());
    await_records(&founder, &guest);

    // A node accepts the first two, which are well formed, and refuses the others.
    let mut forged = forge(&mut guest, original, 0..2);
    await_records(&founder, &guest);
    forged.extend(forge(&mut guest, original, 2..5));
    eventually("the founder has noticed the others", || {
        !founder.status()["misbehaviour"][0].is_null()
    });

    let mut paths = vec!["/blobs".to_owned(), "/".to_owned()];
    for blob in forged {
        assert_eq!(founder.read(&format!("/blobs/{blob}")).status, 404);
        for rest in ["", "?thumbnail", "?zip", "/versions"] {
            paths.push(format!("/blobs/{blob}{rest}"));
        }
    }
    for path in paths {
        for answer in [founder.get(&path), founder.read(&path)] {
            let text = String::from_utf8_lossy(&answer.body) + answer.header("etag");
            let has_digest = text.contains(digest.get(..32).unwrap());
            assert!(!text.contains("private content") && !has_digest, "{path}");
            assert!(!answer.body.starts_with(b"\xff\xd8"), "{path}");
        }
    }
    assert_eq!(founder.read("/docs/a.jpg").body, CONTENT);
}

fn is_on_disk(node: &Node, text: &str) -> bool {
    WalkDir::new(&node.data).into_iter().flatten().any(|file| {
        let bytes = fs::read(file.path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(text)
    })
}

#[test]
fn a_guest_has_no_secret_of_a_site_or_a_webhook() {
    let _world = virtual_time();
    let founder = Node::locked_with(&["--copies", "all"]);
    let guest = guest_of(&founder);
    let site = site_in_front_of("shop.example.org", "http://127.0.0.1:9");
    founder.apply_site("shop", &(site + "request_headers.X-Key = 'of-the-origin'"));
    let webhook = br#"{"url": "http://127.0.0.1:9/of-the-path", "token": "of-the-receiver"}"#;
    let json = [("content-type", "application/json")];
    let key = founder.admin_key();
    let stored = founder.ask_with(&key, "PUT", "/-/webhooks/hook", &json, Some(webhook));
    let signing_secret = stored.json()["secret"].as_str().unwrap().to_owned();
    Folder::with(&[
        ("index.html", "a page for all"),
        ("_headers", "/team/*\n  Basic-Auth: team:right"),
    ])
    .publish(&founder, &["--domain", "www.example.org"])
    .expect(0);
    await_records(&founder, &guest);

    assert!(is_on_disk(&guest, "a page for all"));
    for secret in ["of-the-", &signing_secret, "$argon2"] {
        assert!(!is_on_disk(&guest, secret), "{secret}");
    }
}

/// Returns, for each struct and enum of the model, the words in its definition. What is inside
/// `Encrypted<..>` or `Confidential<..>` is left out.
fn plain_fields_by_type() -> BTreeMap<String, BTreeSet<String>> {
    let model = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/model");
    let mut types: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in WalkDir::new(model).into_iter().flatten() {
        let code = fs::read_to_string(file.path()).unwrap_or_default();
        let mut current = None;
        for line in code.lines().filter(|line| !line.trim().starts_with("//")) {
            let plain = line.split("Encrypted<").next().unwrap();
            let plain = plain.split("Confidential<").next().unwrap();
            let words = Vec::from_iter(plain.split(|letter: char| !letter.is_alphanumeric()));
            if let ["struct" | "enum", name, ..] | ["pub", "struct" | "enum", name, ..] = words[..]
            {
                current = Some(name.to_owned());
            }
            if let Some(name) = &current {
                let fields = types.entry(name.clone()).or_default();
                fields.extend(words.into_iter().map(str::to_owned));
            }
            if line == "}" || line.ends_with(';') {
                current = None;
            }
        }
    }
    types
}

#[test]
fn no_record_has_a_secret_of_the_settings_in_plain_form() {
    let mut types = plain_fields_by_type();
    // The hash of a link's password also needs the link's secret, which no record has.
    assert!(types.get_mut("StoredLink").unwrap().remove("Secret"));
    let mut reached = BTreeSet::new();
    let mut pending = vec!["Version"];
    while let Some(name) = pending.pop() {
        if let Some(fields) = types.get(name)
            && reached.insert(name)
        {
            pending.extend(fields.iter().map(String::as_str));
        }
    }

    for name in ["Webhook", "StoredSite", "StoredLink", "BucketEvent"] {
        assert!(reached.contains(name), "the walk has missed {name}");
    }
    for name in ["Secret", "SecretKey", "DataKey", "SiteSettings", "Endpoint"] {
        assert!(types.contains_key(name), "{name} has been renamed");
        assert!(!reached.contains(name), "a record has a plain {name}");
    }
}

#[test]
fn doctor_names_a_bucket_that_has_files_from_before_its_encryption() {
    let _world = virtual_time();
    let node = Node::locked();
    let warns = || run(&node, &["doctor"]).contains("that are not encrypted: docs");
    assert_eq!(node.write("/docs/old", CONTENT).status, 201);
    assert!(!warns());
    run(&node, &["bucket", "set", "docs", "--encryption", "true"]);
    assert_eq!(node.write("/docs/new", CONTENT).status, 201);
    assert_eq!(node.write("/docs/empty", b"").status, 201);
    assert!(warns());
    assert_eq!(node.write("/docs/old", CONTENT).status, 200);
    assert!(!warns());
}
