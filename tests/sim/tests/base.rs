//! Tests lookups in the generated set of records that a simulated disk can start with.

use gossip_cdn_protocol::model::horizon::Horizon;
use gossip_cdn_protocol::model::item::{ItemHasher, KeyHash, RecordKey};
use gossip_cdn_protocol::{BlobId, WallTime};
use gossip_cdn_sim::base::Base;

#[test]
fn every_record_is_found_by_its_key_and_in_its_place() {
    let base = Base::new("test", 1000);
    let hasher = ItemHasher::new("test");
    let first = RecordKey {
        hash: KeyHash(0),
        blob: BlobId(uuid::Uuid::nil()),
    };
    let items: Vec<_> = base.items(first).collect();
    assert_eq!(items.len(), 1000);
    assert!(items.windows(2).all(|pair| pair[0].0 < pair[1].0));
    for (key, item) in items {
        let record = base.record(key).expect("it is there");
        assert_eq!(item, hasher.item(key.blob, &record));
        assert_eq!(
            record.versions()[0].validate(Horizon::at(WallTime(0))),
            Ok(())
        );
    }
    assert_eq!(base.record(first), None);
}
