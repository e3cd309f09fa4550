//! Records the part boundaries of a multipart object, for clients that download it part by part.
//!
//! The metadata entry [`PARTS`] lists runs of equal parts as `count:size:checksum`. If the entry would be too long, the
//! checksums are left out. If it is still too long, the object counts as a single part.

use std::ops::Range;

use gossip_cdn_service::multipart::MAX_PARTS;
use gossip_cdn_store::StoredPart;

use super::checksums::{Algorithm, Metadata};

pub(super) const PARTS: &str = "parts";
/// Longest text of the fact, in bytes. Every node keeps it.
const MAX_TEXT: usize = 1024;

/// Notes the layout among the facts of an object, which have its checksum already.
pub(super) fn note(system_metadata: &mut Metadata, parts: &[StoredPart]) {
    let text = |algorithm: Option<Algorithm>| {
        let sum =
            |part: &StoredPart| algorithm.and_then(|algorithm| part.system_metadata.get(algorithm.header()).cloned()).unwrap_or_default();
        let each: Vec<_> = parts.iter().map(|part| format!("{}:{}", part.size, sum(part))).collect();
        each.chunk_by(String::eq).map(|run| format!("{}:{}", run.len(), run[0])).collect::<Vec<_>>().join(",")
    };
    let text = [Algorithm::among(system_metadata), None].into_iter().map(text).find(|text| text.len() <= MAX_TEXT);
    system_metadata.extend(text.map(|text| (PARTS.to_owned(), text)));
}

/// The bytes and the checksum of each part of an object of that size; `None` if it did not come in parts.
pub(super) fn parts(system_metadata: &Metadata, size: u64) -> Option<Vec<(Range<u64>, Metadata)>> {
    let (mut parts, mut start) = (Vec::new(), 0_u64);
    for run in system_metadata.get(PARTS)?.split(',') {
        let (count, rest) = run.split_once(':')?;
        let (length, sum) = rest.split_once(':')?;
        let checksum =
            Algorithm::among(system_metadata).filter(|_| !sum.is_empty()).map(|algorithm| (algorithm.header().to_owned(), sum.to_owned()));
        for _ in 0..count.parse::<usize>().ok()?.min(usize::from(MAX_PARTS) - parts.len()) {
            let end = start.checked_add(length.parse().ok()?)?;
            parts.push((start..end, checksum.iter().cloned().collect()));
            start = end;
        }
    }
    (start == size).then_some(parts)
}
