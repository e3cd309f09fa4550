//! Gives up (renounces) this node's key when another node turns out to have it too. The rules for
//! the evidence are in [`crate::membership::duplicates`].

use crate::io::{Input, Outbox, Output};
use crate::log::conflict::Conflict;
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::member::Member;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::node::{Node, refuse};
use crate::store::Store;
use crate::wire::Request;

impl<S: Store> Node<S> {
    /// Whether claims of others end this identity.
    pub(super) fn renounce_if_claims_conflict(&mut self, now: Now, claims: &[Member]) -> bool {
        let conflict = self
            .uniqueness
            .of_claims(self.membership.me(), claims, now.instant);
        self.renounce(conflict)
    }

    /// Whether a record of others ends this identity.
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

    /// Whether a conflict that the log shows ends this identity.
    pub(in crate::node) fn renounce_if_log_conflicts(
        &mut self,
        now: Now,
        conflict: Option<Conflict>,
    ) -> bool {
        let believed = conflict.filter(|_| self.uniqueness.doubts(now.instant));
        self.renounce(believed)
    }

    /// Handles a message with this node's own id. If an address leads to this node itself, its own
    /// messages come back to it. If another node has the same key, the member list in its message
    /// says where that node is.
    pub(in crate::node) fn on_request_from_self(&mut self, now: Now, request: &Request) {
        let Request::Members(list) = request else {
            return;
        };
        let valid: Vec<Member> = list
            .members
            .iter()
            .filter(|claim| claim.validate(Horizon::at(now.wall)).is_ok())
            .cloned()
            .collect();
        self.renounce_if_claims_conflict(now, &valid);
    }

    /// Gives up the identity: from now on nothing leaves under it. The core still waits for earlier
    /// writes, so that their clients learn that they are durable. Other nodes hear of those writes
    /// under the next identity.
    fn renounce(&mut self, conflict: Option<Conflict>) -> bool {
        // A node that is about to stop finds the conflict in its next run.
        if !self.leaving && !self.has_renounced_key() {
            self.renounced = conflict;
        }
        self.has_renounced_key()
    }

    /// Handles an input after the identity was given up. Only reports of the disk still count;
    /// everything else is refused.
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
        refuse(error, true, input, &self.cluster, out);
        Ok(())
    }

    /// Ends an identity that was given up, once the disk has everything.
    pub(in crate::node) fn stop_if_renounced(&mut self, out: &mut Outbox) {
        if self.stopped.is_none()
            && self.pending_persists.is_empty()
            && let Some(conflict) = &self.renounced
        {
            self.counters.keys_taken += 1;
            self.terminate(
                key_change_error(conflict),
                Output::IdentityTaken(conflict.clone()),
                out,
            );
        }
    }
}

/// The error for requests that come after the identity was given up.
pub(in crate::node) fn key_change_error(conflict: &Conflict) -> StoreError {
    StoreError(format!("this node is switching to a new key: {conflict}"))
}
