//! Runs a node's background tasks in a fixed order, and provides the function that they use to call
//! peers.
//!
//! The tasks run after every input, so they do not have to wait for the next timer tick.

use crate::calls::{OwnCall, Target};
use crate::io::{CallError, Outbox, Output};
use crate::model::error::StoreError;
use crate::model::time::Now;
use crate::node::{Node, Purpose};
use crate::store::Store;
use crate::wire::Request;

impl<S: Store> Node<S> {
    pub(super) fn run_due_tasks(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        if self.leaving || self.has_renounced_key() {
            return Ok(());
        }
        self.notice_lateness(now);
        self.membership.pass(now.instant);
        self.end_held_back(now, out)?;
        self.expire_probe_requests(now.instant, out);
        self.advance_probes(now, out);
        self.declare_suspects_dead(now, out);
        self.run_heartbeats(now, out);
        self.make_due_contacts(now, out);
        self.complete_expulsions(now, out);
        self.retire_predecessors(now, out);
        self.begin_due_exchanges(now, out);
        self.request_records(now, out)?;
        self.end_startup_if_alone(now);
        self.notice_reachability(now, out);
        self.repair_records(now, out)?;
        self.remove_tombstones(now, out)?;
        self.order_writes(now, out)?;
        self.advance_log(now, out);
        self.sync.end_waits(now.instant, out);
        self.with_sync(now, out, |sync, cx| sync.show_records(cx))?;
        self.place_blocks(now, out)?;
        self.refill_wants(now)?;
        self.start_transfers(now, out)?;
        self.send_acks(out)?;
        self.request_more_copies(now, out)?;
        self.send_pings(now, out);
        self.with_placement(now, out, |placement, cx| placement.seek_second_copies(cx))?;
        self.with_sync(now, out, |sync, cx| sync.send_rumors(cx))
    }

    pub(super) fn call(
        &mut self,
        target: Target,
        request: Request,
        purpose: Purpose,
        out: &mut Outbox,
    ) {
        // A node that has given up its identity makes no calls.
        if self.has_renounced_key() {
            return;
        }
        let call = OwnCall(self.ids.next());
        let is_callback = matches!(purpose, Purpose::Callback(..));
        let is_ping = matches!(purpose, Purpose::Ping(_));
        // The limit on calls to unverified addresses is against forged messages, and an operator
        // waits for this answer.
        let is_for_operator = matches!(purpose, Purpose::Introduction(_, Some(_)));
        self.calls.insert(call, purpose);
        // No other node listens to one that was expelled.
        if self.expelled.is_none()
            && (self.membership.may_call(&target, is_callback) || is_for_operator)
        {
            out.push(Output::Call(call, target, self.envelope(request)));
        } else if is_ping {
            // It counts as missed at its timeout. `Busy` would be a sign of life.
            self.calls.remove(&call);
        } else {
            self.held_back.push(call);
        }
    }

    /// Ends the calls that were held back because no node has ever answered at their address, as if
    /// the node there were busy.
    fn end_held_back(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        std::mem::take(&mut self.held_back)
            .into_iter()
            .try_for_each(|call| self.on_answered(now, call, Err(CallError::Busy), out))
    }
}
