//! Gives up (renounces) this node's key when another node turns out to have it too. The rules for
//! the evidence are in [`crate::membership::duplicates`].

use crate::io::{Input, Outbox, Output};
use crate::log::conflict::Conflict;
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::member::Member;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::node::{Node, StopReason};
use crate::store::Store;
use crate::wire::Request;

impl<S: Store> Node<S> {
    /// Gives up this node's key if the claims show that another node has it too. Returns whether
    /// the key is given up.
    pub(super) fn renounce_if_claims_conflict(&mut self, now: Now, claims: &[Member]) -> bool {
        let conflict = self
            .uniqueness
            .of_claims(self.membership.me(), claims, now.instant);
        self.renounce(conflict)
    }

    /// Gives up this node's key if a peer's record has a write under this node's id that `ours`
    /// lacks. Returns whether the key is given up.
    pub(in crate::node) fn renounce_if_record_conflicts(
        &mut self,
        now: Now,
        ours: &Record,
        theirs: &Record,
    ) -> bool {
        let conflict = self
            .uniqueness
            .of_record(self.id(), ours, theirs, now.instant);
        self.renounce(conflict)
    }

    /// Gives up this node's key if the log has found a `conflict`, which is evidence that another
    /// node uses the same key. Such evidence counts only for a while after the start. Returns
    /// whether the key is given up.
    pub(in crate::node) fn renounce_if_log_conflicts(
        &mut self,
        now: Now,
        conflict: Option<Conflict>,
    ) -> bool {
        if self.uniqueness.doubts(now.instant) {
            self.renounce(conflict)
        } else {
            self.has_renounced_key()
        }
    }

    /// Handles a request that was sent with this node's own key. Usually an address just leads back
    /// to this node. But if another node has the same key, the member list in its request shows
    /// that.
    pub(in crate::node) fn on_request_from_self(&mut self, now: Now, request: &Request) {
        let Request::Members(list) = request else {
            return;
        };
        let valid_claims: Vec<Member> = list
            .members
            .iter()
            .filter(|claim| claim.validate(Horizon::at(now.wall)).is_ok())
            .cloned()
            .collect();
        self.renounce_if_claims_conflict(now, &valid_claims);
    }

    /// Gives up this node's key if there is a `conflict`. Returns whether the key is given up, now
    /// or earlier.
    ///
    /// From then on, the node sends nothing under that key. The core still waits for its earlier
    /// persists, so that their clients learn that their writes are durable. Other nodes hear of
    /// those writes under the next key.
    fn renounce(&mut self, conflict: Option<Conflict>) -> bool {
        // A node that is about to stop finds the conflict in its next run.
        if !self.leaving && !self.has_renounced_key() {
            self.renounced = conflict;
        }
        self.has_renounced_key()
    }

    /// Handles an input after this node has given up its key. Only the results of persists still
    /// count. Everything else is refused.
    pub(in crate::node) fn dispatch_after_renouncing(
        &mut self,
        now: Now,
        input: Input,
        error: &StoreError,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let Input::Persisted(persist_id, result) = input {
            return self.on_persisted(now, persist_id, result, out);
        }
        let reason = StopReason {
            error,
            is_key_taken: true,
        };
        self.refuse_input(reason, input, out);
        Ok(())
    }

    /// Stops this core if it has given up its key, and all its persists are durable.
    pub(in crate::node) fn stop_if_renounced(&mut self, out: &mut Outbox) {
        if self.stopped.is_none()
            && self.pending_persists.is_empty()
            && let Some(conflict) = &self.renounced
        {
            self.counters.keys_taken += 1;
            let error = key_change_error(conflict);
            let last_output = Output::IdentityTaken(conflict.clone());
            self.terminate(error, last_output, out);
        }
    }
}

/// Returns the error for requests that arrive after this node has given up its key.
pub(in crate::node) fn key_change_error(conflict: &Conflict) -> StoreError {
    StoreError(format!("this node is switching to a new key: {conflict}"))
}
