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
    /// Runs all background tasks. Each task does only the work that has become due.
    pub(super) fn run_due_tasks(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        if self.leaving || self.has_renounced_key() {
            return Ok(());
        }

        // Membership and failure detection.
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

        // Anti-entropy, and the conclusions that the node draws from it.
        self.begin_due_exchanges(now, out);
        self.request_records(now, out)?;
        self.end_startup_if_alone(now);
        self.notice_reachability(now, out);

        // The log, and the records that follow it.
        self.repair_records(now, out)?;
        self.remove_tombstones(now, out)?;
        self.order_writes(now, out)?;
        self.advance_log(now, out);

        // Read-after-write.
        self.sync.end_waits(now.instant, out);
        self.with_sync(now, out, |sync, cx| sync.push_records(cx))?;

        // Blocks and their copies.
        self.place_blocks(now, out)?;
        self.refill_wants(now)?;
        self.start_transfers(now, out)?;
        self.send_acks(out)?;
        self.request_more_copies(now, out)?;
        self.send_pings(now, out);
        self.with_placement(now, out, |placement, cx| placement.seek_second_copies(cx))?;

        // Rumors come last, because the tasks above queue them.
        self.with_sync(now, out, |sync, cx| sync.send_rumors(cx))
    }

    /// Calls another node. The result comes back as an input, and is handled according to
    /// `purpose`.
    ///
    /// The call is held back, and fails as busy, if this node was expelled or has exceeded its rate
    /// limit for unverified addresses. A node that has renounced its key makes no calls at all.
    pub(super) fn call(
        &mut self,
        target: Target,
        request: Request,
        purpose: Purpose,
        out: &mut Outbox,
    ) {
        if self.has_renounced_key() {
            return;
        }
        let call = OwnCall(self.ids.next());
        // These calls follow failed ones, which may have used up the limit of their address.
        let has_own_limit = matches!(purpose, Purpose::Callback(..) | Purpose::Visit(..));
        // The rate limit protects against forged messages, so an operator's introduction is exempt.
        let is_for_operator = matches!(
            purpose,
            Purpose::Introduction(_, Some(_)) | Purpose::Visit(_, Some(_))
        );
        let is_allowed = self.expelled.is_none()
            && (self.membership.may_call(&target, has_own_limit) || is_for_operator);

        if is_allowed {
            self.calls.insert(call, purpose);
            let mut envelope = self.envelope(request);
            envelope.network = self.network_tag();
            self.networks.on_call(call, envelope.network);
            out.push(Output::Call(call, target, envelope));
        } else if matches!(purpose, Purpose::Ping(_)) {
            // The ping is dropped, and counts as missed at its timeout. If it failed as busy, that
            // would count as a sign of life.
        } else {
            self.calls.insert(call, purpose);
            self.held_back.push(call);
        }
    }

    /// Fails the calls that [`Self::call`] has held back, as if their targets were busy.
    fn end_held_back(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        for call in std::mem::take(&mut self.held_back) {
            self.on_answered(now, call, Err(CallError::Busy), out)?;
        }
        Ok(())
    }
}
