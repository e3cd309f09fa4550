//! Tests which blocks a node downloads when it lacks more blocks than its download queue can
//! hold.

use std::collections::BTreeSet;

use gossip_cdn_protocol::io::{Fetch, FetchError, Outbox};
use gossip_cdn_protocol::model::item::{KeyHash, RecordKey, StateHash};
use gossip_cdn_protocol::node::{Config, Identity};
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::store::memory::MemoryStore;
use gossip_cdn_protocol::{
    BlobId, Content, ContentHash, Input, Instant, Member, MemberState, Node, NodeId, Now, Output,
    Payload, PublicKey, Record, Sha256Digest, Stamp, VectorClock, Version,
};

/// Blocks that are missing.
const MISSING: u64 = 8000;

fn member(n: u8) -> Member {
    let key = PublicKey([n; 32]);
    Member {
        id: NodeId::from_public_key(&key.0),
        address: format!("http://127.0.0.1:{n}"),
        incarnation: 1,
        state: MemberState::Alive,
        key,
        proof: None,
    }
}

/// The hash of the block with that number.
fn hash(n: u64) -> ContentHash {
    let mut hash = [0; 32];
    hash[..8].copy_from_slice(&n.to_be_bytes());
    ContentHash(hash)
}

fn number(hash: ContentHash) -> u64 {
    u64::from_be_bytes(hash.0[..8].try_into().expect("eight bytes"))
}

/// A store in which every record names a block, and none is here.
fn bereft() -> MemoryStore {
    let key = |n| RecordKey {
        hash: KeyHash(n),
        blob: BlobId(uuid::Uuid::from_u128(n.into())),
    };
    let store = MemoryStore::with_missing(
        (0..MISSING)
            .map(|n| Missing {
                hash: hash(n),
                size: 1,
                key: key(n),
            })
            .collect(),
    );
    let writer = member(2).id;
    let stamp = Stamp(1);
    for n in 0..MISSING {
        let payload = Payload {
            hash: hash(n),
            sha256: Some(Sha256Digest([0; 32])),
            list: Default::default(),
            size: 1,
            media_type: "text/plain".into(),
            kind: Default::default(),
            encryption: Default::default(),
        };
        let clock = VectorClock::from_iter([(writer, stamp)]);
        let version = Version::new(stamp, writer, Content::Payload(payload), clock);
        store.put(key(n), StateHash(n), Record::from(vec![version]));
    }
    store
}

/// How many different blocks a core asks another node for in ten seconds. The other node has one
/// in `each`, or none.
fn asked_for(each: Option<u64>) -> usize {
    let config = Config::new("c", member(1).address);
    let identity = Identity {
        key: member(1).key,
        incarnation: 1,
    };
    let mut core = Node::new(
        config,
        identity,
        vec![member(2)],
        vec![],
        bereft(),
        [7; 32],
        Now::default(),
    )
    .expect("it can be read");
    let (mut asked, mut fetches): (BTreeSet<ContentHash>, Vec<Fetch>) = Default::default();
    for tick in 0..2000 {
        let now = Now {
            instant: Instant(tick * 5000),
            ..Now::default()
        };
        let mut out = Outbox::new();
        core.handle(now, Input::Tick, &mut out);
        for Fetch {
            transfer, wants, ..
        } in std::mem::take(&mut fetches)
        {
            let is_there = |hash| each.is_some_and(|each| number(hash).is_multiple_of(each));
            let results = wants
                .iter()
                .map(|want| {
                    (
                        want.hash,
                        if is_there(want.hash) {
                            Ok(())
                        } else {
                            Err(FetchError::Absent)
                        },
                    )
                })
                .collect();
            core.handle(now, Input::Fetched(transfer, results), &mut out);
        }
        for output in out {
            if let Output::Fetch(fetch) = output {
                asked.extend(fetch.wants.iter().map(|want| want.hash));
                fetches.push(fetch);
            }
        }
    }
    asked.len()
}

#[test]
fn blocks_that_nobody_has_are_sought_a_page_a_second_and_others_without_a_pause() {
    let in_vain = asked_for(None);
    let partly = asked_for(Some(100));
    assert!((1..=10 * 512).contains(&in_vain), "{in_vain}");
    assert_eq!(partly, usize::try_from(MISSING).expect("few"));
}
