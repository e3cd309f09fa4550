//! Tells other nodes which blocks a reader has yet to read, so that they keep them even if their
//! file is overwritten.

use std::rc::Rc;

use awc::http::Method;
use futures_util::future::join_all;
use gossip_cdn_protocol::wire::{Envelope, SMALL_CALL};
use gossip_cdn_protocol::{ContentHash, Member};
use tokio_util::task::AbortOnDropHandle;

use super::remote_reader::spawn;
use super::{Peers, json, post};

/// Most blocks in one announcement: as many overwritten ones as a node keeps.
pub const MAX_ANNOUNCED: usize = 4096;

/// The calls of an announcement. They run until this is dropped.
pub type Announcement = AbortOnDropHandle<()>;

impl Peers {
    /// Tells `members` in the background which `blocks` a reader has yet to read. A call that fails
    /// is not repeated, because the next announcement follows soon.
    pub fn announce_read(
        &self,
        members: Vec<Member>,
        blocks: Envelope<Vec<ContentHash>>,
    ) -> Announcement {
        let nodes = Rc::clone(&self.nodes);
        spawn(async move {
            let sender = blocks.sender;
            let Ok(body) = json(&blocks.unnamed()) else {
                return;
            };
            let calls = members.iter().map(|member| {
                let request =
                    nodes.request(Method::POST, sender, &member.target(), "/gossip/reading");
                post(request, body.clone(), SMALL_CALL)
            });
            join_all(calls).await;
        })
    }
}
