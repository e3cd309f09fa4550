//! Payloads that arrive, receipts for them, and the search for their holders.

use crate::io::{FetchFault, Misbehaviour, Outbox, Output, Reply};
use crate::model::calls::{ClientCall, TransferId};
use crate::model::ids::{ContentHash, NodeId};
use crate::model::time::Now;
use crate::node::Node;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::Receipts;

impl<S: Store> Node<S> {
    pub(super) fn on_receipts(&mut self, from: NodeId, receipts: Receipts, out: &mut Outbox) {
        if self.membership.trusts(from) {
            receipts.receipts.iter().for_each(|receipt| self.placement.on_receipt(*receipt, out));
        }
        let from = if is_planted(Bug::GuestCountedTwice) { from } else { self.membership.account(from) };
        for receipt in receipts.receipts {
            for (call, written) in self.copies.on_receipt(from, receipt) {
                out.push(Output::Reply(call, Reply::Write(Ok(written))));
            }
        }
    }

    pub(super) fn on_search_answer(&mut self, call: ClientCall, holder: Option<NodeId>, out: &mut Outbox) {
        let holder = holder.and_then(|id| self.membership.member(id));
        let Some(search) = self.searches.get_mut(&call) else { return };
        search.found.holders.extend(holder.cloned());
        search.open -= 1;
        if search.open == 0
            && let Some(mut search) = self.searches.remove(&call)
        {
            search.found.holders.sort_unstable_by_key(|holder| holder.id);
            out.push(Output::Reply(call, Reply::Holders(Some(search.found))));
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        now: Now,
        transfer: TransferId,
        results: Vec<(ContentHash, Result<(), FetchFault>)>,
        out: &mut Outbox,
    ) {
        let Some(holder) = self.transfers.holder(transfer) else { return };
        let (mut silent, mut brought) = (false, false);
        for (hash, result) in results {
            match result {
                Ok(()) => {
                    brought = true;
                    self.on_payload_here(hash, out);
                    self.placement.on_fetched(now.instant, &self.records, hash);
                }
                Err(fault) => {
                    self.counters.fetches_failed += 1;
                    match fault {
                        FetchFault::WrongBytes => {
                            self.misbehaved(holder, Misbehaviour::WrongBytes, format!("its bytes do not match {hash}"), out)
                        }
                        FetchFault::ShortBody => {
                            self.misbehaved(holder, Misbehaviour::ShortBody, format!("the bytes of {hash} ended early"), out)
                        }
                        FetchFault::Absent | FetchFault::Unreachable | FetchFault::Busy | FetchFault::Local => {}
                    }
                    silent |= fault == FetchFault::Unreachable;
                    self.transfers.on_failed(transfer, hash, now.instant);
                }
            }
        }
        self.transfers.on_ended(transfer, now.instant);
        // The store knows of more missing payloads than the last page held, so the next page is read at once. If this
        // transfer brought nothing, it can wait.
        if brought && self.refill_after.is_some() {
            self.next_refill = now.instant;
        }
        if silent {
            self.on_unreached(now, holder, out);
        }
    }

    fn on_payload_here(&mut self, hash: ContentHash, out: &mut Outbox) {
        // Several transfers may fetch one payload. Only the first that reports it counts; the others end with it.
        self.counters.payloads_fetched += u64::from(self.transfers.wants(hash));
        // Receipts may be due for the records that name it.
        self.unsettled.extend(self.owed.awaiting(hash));
        for call in self.transfers.drop_want(hash) {
            out.push(Output::Reply(call, Reply::Want(Ok(()))));
        }
    }
}
