//! Reads ranges of a payload from other nodes, without storing them.
//!
//! 1. Each range is verified before any of its bytes are returned.
//! 2. A read that has begun outlasts the restart of a holder or a relay, because its client can no longer be told to
//!    try again.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use awc::http::Method;
use bytes::Bytes;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{Envelope, PayloadRequest};
use gossip_cdn_protocol::{ContentHash, Member};
use gossip_cdn_store::{decode, groups};
use tokio::time::Instant;

use super::{Peers, json, post};

/// How long a holder may take for one range.
const TIMEOUT: Duration = Duration::from_secs(10);
/// For how long the holders are asked again while one of them is busy.
const WHILE_BUSY: Duration = Duration::from_secs(2);
/// The same after any failure, once bytes have arrived. It outlasts a [`TIMEOUT`] and the change of a relay.
const ONCE_BEGUN: Duration = Duration::from_secs(15);
/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(100);

/// A payload that other nodes hold.
#[derive(Clone)]
pub struct RemotePayload {
    peers: Peers,
    /// The head of this node's messages.
    head: Envelope<()>,
    holders: Vec<Member>,
    /// The place among them of the one that sent the last range. It is asked first.
    sender: Rc<Cell<Option<usize>>>,
    hash: ContentHash,
    /// Its length in bytes.
    size: u64,
}

impl RemotePayload {
    /// A payload of which nothing has been read yet.
    pub fn new(peers: Peers, head: Envelope<()>, holders: Vec<Member>, hash: ContentHash, size: u64) -> Self {
        Self { peers, head, holders, sender: Rc::default(), hash, size }
    }

    /// Reads a range of at most a mebibyte from the first holder that sends it.
    pub async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let groups = groups(&range, self.size);
        let place = |at: u64| usize::try_from(at - groups.start).map_err(io::Error::other);
        let wanted = place(range.start)?..place(range.end)?;
        let began = Instant::now();
        loop {
            match self.ask_each(&groups).await {
                Ok(bytes) => return Ok(bytes.slice(wanted)),
                Err(patience) if began.elapsed() < patience => tokio::time::sleep(PAUSE).await,
                Err(_) => return Err(io::Error::other("cannot fetch the payload from any node that holds it")),
            }
        }
    }

    /// Asks one holder after the other. The error is for how long it is worth asking again.
    async fn ask_each(&self, groups: &Range<u64>) -> Result<Bytes, Duration> {
        let mut patience = Duration::ZERO;
        let holders = self.holders.iter().enumerate().cycle().skip(self.sender.get().unwrap_or(0));
        for (place, holder) in holders.take(self.holders.len()) {
            match self.ask(holder, groups).await.map(|encoded| decode(self.hash, self.size, groups, &encoded)) {
                Ok(Ok(bytes)) => {
                    self.sender.set(Some(place));
                    return Ok(bytes.into());
                }
                Ok(Err(fault)) => tracing::warn!(holder = %holder.id, hash = %self.hash, "a node sent corrupt data: {fault}"),
                Err(fault) => {
                    tracing::debug!(holder = %holder.id, "cannot fetch part of a payload from a peer: {fault:?}");
                    patience = patience.max(if fault == CallError::Busy { WHILE_BUSY } else { Duration::ZERO });
                }
            }
        }
        Err(if self.sender.get().is_some() { ONCE_BEGUN } else { patience })
    }

    async fn ask(&self, holder: &Member, range: &Range<u64>) -> Result<Bytes, CallError> {
        let request = self.head.saying(PayloadRequest { hash: self.hash, offset: range.start, end: range.end });
        let http = self.peers.nodes.request(Method::POST, self.head.sender, &holder.target(), "/gossip/payload");
        post(http, json(&request.unnamed())?, TIMEOUT).await
    }
}
