//! Small, fixed values for the unit tests of this crate and of the crates above it.

use crate::horizon::Horizon;
use crate::ids::{ContentHash, NodeId, Sha256Digest};
use crate::item::sketch::{Sketch, SketchHasher};
use crate::record::Record;
use crate::stamp::Stamp;
use crate::time::WallTime;
use crate::version::{Content, Payload, Version};

/// The id of a closed network.
pub const NETWORK: crate::ids::NetworkId = crate::ids::NetworkId(uuid::Uuid::from_u128(1));

/// Returns the id of node number `n`.
pub fn node(n: u8) -> NodeId {
    NodeId::from_public_key(&[n; 32])
}

/// Returns a text file whose only byte is `n`.
pub fn payload(n: u8) -> Content {
    Content::Payload(Payload {
        hash: ContentHash::of(&[n]),
        sha256: Some(Sha256Digest([n; 32])),
        list: Default::default(),
        size: 1,
        media_type: "text/plain".into(),
        kind: Default::default(),
        encryption: Default::default(),
    })
}

/// Returns a version that `writer` writes after it has seen `record`. Its stamp is at least
/// `at_least`.
pub fn write(record: &Record, writer: NodeId, at_least: u64, content: Content) -> Version {
    let mut clock = record.join();
    let stamp = Stamp(at_least.max(clock.greatest().0 + 1));
    clock.include(writer, stamp);
    Version::new(stamp, writer, content, clock)
}

/// Returns the horizon of a clock that was never set.
pub fn horizon() -> Horizon {
    Horizon::at(WallTime(0))
}

/// Returns a sketch of `items` with `length` cells.
pub fn sketch(length: usize, items: impl IntoIterator<Item = u128>) -> Sketch {
    let mut sketch = Sketch::new(SketchHasher::new("test"), length);
    for item in items {
        sketch.insert(item);
    }
    sketch
}
