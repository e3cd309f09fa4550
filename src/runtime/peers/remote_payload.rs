//! Reads ranges of a payload from other nodes, without storing them.
//!
//! Each range is verified before any of its bytes are returned.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use awc::http::Method;
use bytes::Bytes;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{Envelope, PayloadRequest};
use gossip_cdn_protocol::{ContentHash, Member};
use gossip_cdn_store::{decode, groups};

use super::{Peers, json, post};

/// How long a holder may take for one range.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often to ask the last holder while it is busy. A reader's body breaks off if that one fails too.
const BUSY_TRIES: usize = 20;
/// The pause between these tries.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// A payload that other nodes hold.
#[derive(Clone)]
pub struct RemotePayload {
    /// Calls the holders.
    pub peers: Peers,
    /// The head of this node's messages.
    pub head: Envelope<()>,
    /// The holders.
    pub holders: Vec<Member>,
    /// The place among them of the one that sent the last range. It is asked first.
    pub preferred: Arc<AtomicUsize>,
    /// Its hash.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
}

impl RemotePayload {
    /// Reads a range of at most a mebibyte from the first holder that sends it.
    pub async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let groups = groups(&range, self.size);
        let place = |at: u64| usize::try_from(at - groups.start).map_err(io::Error::other);
        let wanted = place(range.start)?..place(range.end)?;
        let holders = self.holders.iter().enumerate().cycle().skip(self.preferred.load(Ordering::Relaxed));
        for (turn, (place, holder)) in holders.take(self.holders.len()).enumerate() {
            let encoded = match self.ask(holder, &groups, turn + 1 == self.holders.len()).await {
                Ok(encoded) => encoded,
                Err(fault) => {
                    tracing::debug!(holder = %holder.id, "cannot fetch part of a payload from a peer: {fault:?}");
                    continue;
                }
            };
            match decode(self.hash, self.size, &groups, &encoded) {
                Ok(bytes) => {
                    self.preferred.store(place, Ordering::Relaxed);
                    return Ok(Bytes::from(bytes).slice(wanted));
                }
                Err(fault) => tracing::warn!(holder = %holder.id, hash = %self.hash, "a node sent corrupt data: {fault}"),
            }
        }
        Err(io::Error::other("cannot fetch the payload from any node that holds it"))
    }

    async fn ask(&self, holder: &Member, range: &Range<u64>, is_patient: bool) -> Result<Bytes, CallError> {
        let request = self.head.saying(PayloadRequest { hash: self.hash, offset: range.start, end: range.end });
        let http = || self.peers.nodes.request(Method::POST, self.head.sender, &holder.target(), "/gossip/payload");
        let body = json(&request.unnamed())?;
        for _ in 0..BUSY_TRIES {
            match post(http(), body.clone(), TIMEOUT).await {
                Err(CallError::Busy) if is_patient => tokio::time::sleep(BUSY_PAUSE).await,
                answer => return answer,
            }
        }
        Err(CallError::Busy)
    }
}
