//! Connects [`Cas`], the state machine for conditional writes, to the rest of the node.

use crate::cas::{Cas, Context, Effect};
use crate::io::Outbox;
use crate::model::error::StoreError;
use crate::model::member::MemberState;
use crate::model::time::Now;
use crate::node::sync::Via;
use crate::node::{Copying, Node};
use crate::store::Store;

impl<S: Store> Node<S> {
    /// Runs one step of [`Cas`], and performs its effects.
    pub(super) fn with_cas<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(&mut Cas, &mut Context<'_, S>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let Self { cas, membership: members, credentials, records, clock, history, rng, .. } = self;
        let mut cx = Context { now, members, credentials: credentials.as_ref(), records, clock, history, rng, effects: Vec::new() };
        let mut result = step(cas, &mut cx);
        // Clients get their replies even if the store has failed meanwhile.
        for effect in cx.effects {
            match effect {
                Effect::Appended(effects) => self.on_appended(now, effects, out),
                Effect::Merged(from, change) => {
                    self.on_merged(now, change.0.blob, &change.1, &change.2, out);
                    result = self.want_payloads(now, from, &[change], Via::Given).and(result);
                }
                Effect::Written(call, written, copies, timeout) => {
                    self.counters.writes += 1;
                    self.acknowledge(now, call, written, Copying { wanted: if self.copies.is_full() { 1 } else { copies }, timeout }, out);
                }
                Effect::Refuse(call, key, error) => self.refuse_write(call, Some(key), error, out),
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// Does what has become due for conditional writes.
    pub(super) fn propose_writes(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        self.cas.end_waits(now.instant, out);
        if !self.cas.has_queued() {
            return Ok(());
        }
        if self.may_found_unasked() {
            self.history_clients.found_at(now.instant);
        }
        self.with_cas(now, out, |cas, cx| cas.propose_writes(cx))
    }

    /// Whether to found a history because no bootstrap node will name a founder. Up to three nodes all vote from the
    /// beginning, so at most one of their histories finds a majority.
    fn may_found_unasked(&self) -> bool {
        self.standalone
            && self.credentials.is_none()
            && self.history.founding().is_none()
            && self.contacts.introduced().is_empty()
            && self.contacts.registrations().values().all(|registered| *registered == Some(false))
            && self.membership.met_count() <= 2
            && self.membership.others().filter(|(member, _)| member.state != MemberState::Forgotten).count() == self.membership.met_count()
    }
}
