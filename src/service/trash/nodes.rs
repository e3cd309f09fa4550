//! Calls the nodes about their trash: which bytes they still have, and what they must hold.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join, join_all};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::trash::{TrashEntry, TrashHold};
use gossip_cdn_protocol::wire::{MAX_COUNTED, TrashAnswer, TrashRequest};
use gossip_cdn_protocol::{ContentHash, Member, MemberState};
use gossip_cdn_runtime::peers;
use tokio::time::sleep;
use uuid::Uuid;

use crate::{Error, Service};

/// How often a hold is renewed. A node that has restarted has no hold until then.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// Which nodes are called, besides this one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// The nodes of this node's owner. Only their word about an entry is trusted.
    Own,
    /// All members, because any of them may have pieces.
    All,
}

/// What the nodes have answered.
pub(super) struct NodeAnswers {
    pub(super) received: Vec<TrashAnswer>,
    /// The base URLs of the nodes that are down or have failed.
    pub(super) missing: Vec<String>,
}

/// Blocks of which the live nodes have a whole copy, or enough shards.
pub(super) struct ReadableBlocks(BTreeSet<ContentHash>);

impl ReadableBlocks {
    /// Returns whether all bytes of an entry can be read.
    pub(super) fn has_all_of(&self, entry: &TrashEntry) -> bool {
        let mut blocks = entry.version.content.blocks();
        blocks.all(|block| block.size == 0 || self.0.contains(&block.hash))
    }
}

/// Returns a random id for a hold.
pub(crate) fn new_hold_id() -> Result<Uuid, Error> {
    Ok(Uuid::from_bytes(
        clock::random_bytes().map_err(Error::internal)?,
    ))
}

impl Service {
    /// Sends `request` to this node and to the live nodes of the `audience`. Another node that is
    /// down or does not answer is listed as `missing`. Only an error at this node fails the call.
    pub(super) fn ask_nodes(
        &self,
        audience: Audience,
        request: TrashRequest,
    ) -> LocalBoxFuture<'_, Result<NodeAnswers, Error>> {
        Box::pin(async move {
            let members = self.members_in(audience).await?;
            let question = peers::head(&self.store, &self.settings.cluster).saying(request.clone());
            let calls = members.iter().map(async |member| {
                if !member.state.is_live() {
                    return None;
                }
                self.peers
                    .ask_about_trash(member, question.clone())
                    .await
                    .ok()
            });
            let own_call =
                self.store
                    .answer_about_trash(self.buckets.owner, request, self.reached_time());
            let (own_answer, peer_answers) = join(own_call, join_all(calls)).await;

            let mut answers = NodeAnswers {
                received: vec![own_answer?],
                missing: Vec::new(),
            };
            for (member, answer) in members.iter().zip(peer_answers) {
                match answer {
                    Some(answer) => answers.received.push(answer),
                    None => answers.missing.push(member.address.clone()),
                }
            }
            Ok(answers)
        })
    }

    /// Lists the other members of the `audience` that are neither expelled nor forgotten.
    async fn members_in(&self, audience: Audience) -> Result<Vec<Member>, Error> {
        let members = self.driver.look(move |node, _| {
            let mut members = Vec::new();
            for (member, _) in node.membership().others() {
                let is_gone = member.is_expelled() || member.state == MemberState::Forgotten;
                if !is_gone && (audience == Audience::All || node.membership().is_own(member.id)) {
                    members.push(member.clone());
                }
            }
            members
        });
        Ok(members.await?)
    }

    /// Finds out which blocks of these entries can still be read.
    pub(super) async fn readable_blocks(
        &self,
        entries: impl Iterator<Item = &TrashEntry>,
    ) -> Result<ReadableBlocks, Error> {
        let blocks = entries.flat_map(|entry| entry.version.content.blocks());
        let hashes = Vec::from_iter(BTreeSet::from_iter(blocks.map(|block| block.hash)));
        let mut pieces: BTreeMap<ContentHash, BTreeSet<Piece>> = BTreeMap::new();
        for batch in hashes.chunks(MAX_COUNTED) {
            let request = TrashRequest::Pieces(batch.to_vec());
            for answer in self.ask_nodes(Audience::All, request).await?.received {
                for (hash, found) in batch.iter().zip(answer.pieces) {
                    pieces.entry(*hash).or_default().extend(found);
                }
            }
        }
        pieces.retain(|_, pieces| can_rebuild_block(pieces));
        Ok(ReadableBlocks(pieces.into_keys().collect()))
    }

    /// Runs `work` under the hold `id`, which keeps all live nodes from erasing what `hold` covers
    /// in their trash. The hold is renewed while `work` runs. Afterwards it stays for a few more
    /// minutes, unless the caller releases it.
    pub(crate) async fn with_hold<T>(
        &self,
        id: Uuid,
        hold: TrashHold,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let request = TrashRequest::Hold(id, hold);
        self.ask_nodes(Audience::All, request.clone()).await?;
        let mut work = pin!(work);
        loop {
            let renewal = async {
                sleep(RENEWAL_INTERVAL).await;
                self.ask_nodes(Audience::All, request.clone()).await
            };
            tokio::select! {
                biased;
                result = &mut work => return result,
                renewed = renewal => drop(renewed?),
            }
        }
    }

    /// Ends the hold `id` at all live nodes.
    pub(crate) async fn release_hold(&self, id: Uuid) -> Result<(), Error> {
        self.ask_nodes(Audience::All, TrashRequest::Release(id))
            .await?;
        Ok(())
    }
}

/// Returns whether a block can be read from these pieces.
fn can_rebuild_block(pieces: &BTreeSet<Piece>) -> bool {
    if pieces.contains(&Piece::Whole) {
        return true;
    }
    // Shards of different erasure codes cannot be combined, so those of each code count alone.
    let shards = pieces.iter().filter_map(|piece| piece.shard());
    let codes: Vec<_> = shards.map(|shard| shard.code()).collect();
    codes.iter().any(|code| {
        let count = codes.iter().filter(|other| *other == code).count();
        count >= code.data()
    })
}
