//! A census: which nodes keep these payloads?
//!
//! A census reads only rows, and its result may be out of date at once. It guides reviews and informs people. No node
//! lets go of a copy because of a census alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::io::{Outbox, Output, Reply};
use crate::model::calls::ClientCall;
use crate::model::error::StoreFault;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::time::Now;
use crate::node::{Node, Purpose};
use crate::store::{Missing, Store};
use crate::wire::{Keeps, MAX_COUNTED, Request};

/// How many members are asked besides the likely holders: for a client, and in a search.
const MAX_ASKED: usize = 32;
/// A node searches for a payload that it still lacks after so many reviews. Its only holder may be an unlikely one.
const SEARCH_AFTER: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Census {
    /// At most [`MAX_COUNTED`].
    pub(super) payloads: Vec<Missing>,
    /// The peers whose answers are still to come.
    open: BTreeSet<NodeId>,
    /// A call has failed.
    pub(super) has_gaps: bool,
    /// What each peer that has answered keeps.
    pub(super) answers: BTreeMap<NodeId, Keeps>,
}

impl Census {
    /// The peers that keep a payload.
    pub(super) fn keeping(&self, hash: ContentHash) -> Vec<NodeId> {
        self.answers.iter().filter(|(_, keeps)| keeps.hashes.contains(&hash)).map(|(id, _)| *id).collect()
    }
}

impl<S: Store> Node<S> {
    /// Begins a census for a client, or else for a review.
    pub(super) fn begin_census(&mut self, client: Option<ClientCall>, mut payloads: Vec<Missing>, out: &mut Outbox) {
        payloads.truncate(MAX_COUNTED);
        let others = self.membership.pick_some(MAX_ASKED, &[], &mut self.rng);
        let mut questions: BTreeMap<NodeId, Keeps> = BTreeMap::new();
        for Missing { hash, size, .. } in &payloads {
            let is_overdue = self.placing.agenda.reviews(*hash) >= Some(SEARCH_AFTER) && !self.transfers.wants(*hash);
            let is_wide = client.is_some() || is_overdue && self.keeps(*hash) == Ok(false);
            let others = others.iter().filter(|peer| is_wide && self.membership.has_met(**peer));
            for peer in self.likely_holders(*hash, *size).iter().flatten().chain(others) {
                questions.entry(*peer).or_default().hashes.insert(*hash);
            }
        }
        let mut census = Census { payloads, ..Census::default() };
        for (peer, question) in questions {
            if let Some(target) = self.membership.target(peer) {
                census.open.insert(peer);
                self.call(target, Request::Keeps(question), Purpose::Census(peer, client), out);
            }
        }
        self.placing.censuses.insert(client, census);
    }

    /// A peer asks which of these payloads this node keeps.
    pub(super) fn on_keeps(&self, asked: Keeps) -> Result<Keeps, StoreFault> {
        let kept = asked.hashes.into_iter().filter_map(|hash| self.keeps(hash).map(|keeps| keeps.then_some(hash)).transpose());
        Ok(Keeps { hashes: kept.collect::<Result<_, _>>()? })
    }

    /// A peer has answered, or the call has failed.
    pub(super) fn on_counted(&mut self, peer: NodeId, client: Option<ClientCall>, answer: Option<Keeps>) {
        if let Some(census) = self.placing.censuses.get_mut(&client) {
            census.open.remove(&peer);
            census.has_gaps |= answer.is_none();
            census.answers.extend(answer.map(|keeps| (peer, keeps)));
        }
    }

    /// Ends the censuses that wait for no more answers.
    pub(super) fn end_censuses(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        for (client, census) in Vec::from_iter(self.placing.censuses.extract_if(.., |_, census| census.open.is_empty())) {
            let count = |payload: &Missing| Ok(census.keeping(payload.hash).len() + usize::from(self.keeps(payload.hash)?));
            match client {
                Some(call) => {
                    out.push(Output::Reply(call, Reply::Count(Some(census.payloads.iter().map(count).collect::<Result<_, _>>()?))))
                }
                None => self.end_review(now, &census, out)?,
            }
        }
        Ok(())
    }

    /// The node stops, so clients get no count.
    pub(super) fn drop_censuses(&mut self, out: &mut Outbox) {
        out.extend(std::mem::take(&mut self.placing.censuses).into_keys().flatten().map(|call| Output::Reply(call, Reply::Count(None))));
    }
}
