//! Quickly fills nodes with many blobs or records.
//!
//! Blobs are uploaded over many connections at once, because concurrent writes share one fsync.
//! Records of empty blobs are faster still: they are sent as gossip messages, hundreds at a time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use gossip_cdn_cluster::interruption::go_on;
use gossip_cdn_cluster::noise;
use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_protocol::NetworkId;
use gossip_cdn_protocol::sync::records::MAX_PENDING;
use gossip_cdn_protocol::wire::NetworkTag;
use gossip_cdn_protocol::wire::{Envelope, MAX_RECORDS, RecordEntry, VERSION};
use gossip_cdn_protocol::{
    BlobId, Content, ContentHash, NodeId, Payload, Record, Sha256Digest, Stamp, Version, WallTime,
};

use crate::harness::agreement::number;
use crate::harness::client::Client;
use crate::harness::report::{Broken, claim, remark};

/// Number of uploads at once. A node takes 256 by default.
const CLIENTS: usize = 240;
/// Number of messages to send before checking that the node has the records: as many as may wait
/// for the disk.
const MESSAGES: u64 = (MAX_PENDING / MAX_RECORDS) as u64;
/// The first stamp of the records, which are a millisecond apart: 1 January 2026.
const DAY: u64 = 1_767_225_600_000;
/// SHA-256 of no bytes.
const SHA256_OF_NOTHING: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// The bytes of a blob by its number. They differ for every number, unless `size` is 0.
pub(crate) fn bytes(number: u64, size: usize) -> Vec<u8> {
    let mut bytes = noise(size, number << 1);
    for (byte, of_number) in bytes.iter_mut().zip(number.to_le_bytes()) {
        *byte = of_number;
    }
    bytes
}

/// Uploads the blobs of these numbers and returns their paths by number. Fails unless all are
/// acknowledged.
pub(crate) fn upload<F>(
    connect: F,
    numbers: std::ops::Range<u64>,
    size: usize,
) -> Result<Vec<(u64, String)>, Broken>
where
    F: Fn() -> Result<Client, Broken> + Sync,
{
    let start = Instant::now();
    let next = AtomicU64::new(numbers.start);
    let written = Mutex::new(Vec::new());
    let work = || -> Result<(), Broken> {
        let mut client = connect()?;
        let mut own = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= numbers.end {
                break;
            }
            go_on()?;
            own.push((number, client.write(&bytes(number, size))?));
            if number > numbers.start && number.is_multiple_of(100_000) {
                remark(&format!(
                    "{number} blobs after {:.0} s",
                    start.elapsed().as_secs_f64()
                ));
            }
        }
        written
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(own);
        Ok(())
    };
    let count = usize::try_from(numbers.end - numbers.start)?;
    std::thread::scope(|scope| -> Result<(), Broken> {
        let workers: Vec<_> = (0..CLIENTS.min(count)).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            worker
                .join()
                .map_err(|_| Broken::new("a client panicked"))??;
        }
        Ok(())
    })?;
    let mut written = written.into_inner().unwrap_or_else(PoisonError::into_inner);
    written.sort_unstable();
    Ok(written)
}

/// The node that seems to send the records. It does not exist.
#[derive(Debug, Clone)]
pub(crate) struct Giver {
    voice: Voice,
    cluster: String,
    network: Option<NetworkTag>,
}

impl Giver {
    /// A node that does not exist, in the network of this one.
    pub(crate) fn stranger(client: &mut Client) -> Result<Self, Broken> {
        let status = client.status()?;
        let cluster = status["cluster"].as_str().unwrap_or_default().to_owned();
        let ancestor: Option<NetworkId> =
            serde_json::from_value(status["history"]["ancestor"].clone())?;
        Ok(Self {
            voice: Voice::new([77; 32]),
            cluster,
            network: ancestor.map(|id| NetworkTag::of(id.0)),
        })
    }

    /// Sends a node the records of these numbers. Each is of an empty blob, whose bytes the node
    /// must have.
    pub(crate) fn give(
        &self,
        client: &mut Client,
        numbers: std::ops::Range<u64>,
    ) -> Result<(), Broken> {
        let start = Instant::now();
        let mut speaking = Client::new(&self.voice.towards(client.way()))?;
        let mut first = numbers.start;
        let before = number(client, "records")?;
        let step = MESSAGES * MAX_RECORDS as u64;
        while first < numbers.end {
            let end = numbers.end.min(first + step);
            self.give_some(
                client,
                &mut speaking,
                first..end,
                before + end - numbers.start,
            )?;
            if end % 131_072 < step {
                remark(&format!(
                    "{end} records after {:.0} s",
                    start.elapsed().as_secs_f64()
                ));
            }
            first = end;
        }
        Ok(())
    }

    /// Sends these records until the node has `count`, because a node drops records while too many
    /// others wait for the disk.
    fn give_some(
        &self,
        client: &mut Client,
        speaking: &mut Client,
        numbers: std::ops::Range<u64>,
        count: u64,
    ) -> Result<(), Broken> {
        let entries: Vec<RecordEntry> = numbers.map(record).collect();
        let messages = entries
            .chunks(MAX_RECORDS)
            .map(|entries| self.message(entries))
            .collect::<Result<Vec<_>, _>>()?;
        loop {
            for message in &messages {
                go_on()?;
                let status = speaking.post_json("/gossip/rumors", message)?.status;
                claim(status == 200, || {
                    format!("records are refused with {status}")
                })?;
            }
            if number(client, "records")? >= count {
                break;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn message(&self, entries: &[RecordEntry]) -> Result<Vec<u8>, Broken> {
        let body = serde_json::json!({"records": entries});
        let envelope = Envelope {
            version: VERSION,
            cluster: self.cluster.clone(),
            network: self.network,
            sender: self.voice.id,
            incarnation: 1,
            body,
        };
        Ok(serde_json::to_vec(&envelope)?)
    }
}

/// The origin of the records: a node that does not exist.
fn author() -> NodeId {
    NodeId::from_public_key(&[77; 32])
}

/// The record of an empty blob by its number.
fn record(number: u64) -> RecordEntry {
    let mut random = [0; 16];
    random.copy_from_slice(&ContentHash::of(&number.to_le_bytes()).0[..16]);
    let origin = author();
    let stamp = Stamp::at(WallTime(DAY + number));
    let sha256 = SHA256_OF_NOTHING
        .parse::<Sha256Digest>()
        .unwrap_or(Sha256Digest([0; 32]));
    let media_type = "application/octet-stream".to_owned();
    let content = Content::Payload(Payload {
        hash: ContentHash::of(b""),
        sha256: Some(sha256),
        list: Default::default(),
        size: 0,
        media_type,
        kind: Default::default(),
        encryption: Default::default(),
    });
    let mut versions = Record::default();
    versions.insert(Version::new(
        stamp,
        origin,
        content,
        [(origin, stamp)].into_iter().collect(),
    ));
    RecordEntry {
        id: BlobId(uuid::Builder::from_random_bytes(random).into_uuid()),
        versions,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use gossip_cdn_protocol::model::horizon::Horizon;

    use super::*;

    #[test]
    fn records_that_are_given_are_well_formed_and_all_differ() {
        let horizon = Horizon::at(WallTime(0));
        let records: Vec<RecordEntry> = (0..10_000).map(record).collect();
        assert!(
            records
                .iter()
                .all(|entry| entry.versions.validate(horizon).is_ok())
        );
        assert_eq!(
            records
                .iter()
                .map(|entry| entry.id)
                .collect::<BTreeSet<_>>()
                .len(),
            records.len()
        );
        let giver = Giver {
            network: None,
            voice: Voice::new([77; 32]),
            cluster: "c".into(),
        };
        let message = giver.message(&records[..MAX_RECORDS]).unwrap();
        assert!(
            gossip_cdn_protocol::wire::Kind::Rumors
                .read_request(&message)
                .is_ok_and(|request| request.validate(horizon).is_ok())
        );
    }
}
