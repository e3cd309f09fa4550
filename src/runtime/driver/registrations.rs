//! Logs one line when a bootstrap node becomes unreachable, and one when it recovers, instead of a
//! line for each retry.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use gossip_cdn_protocol::io::CallError;

/// The outcome of the latest registration at each bootstrap node, by its address.
#[derive(Debug, Clone, Default)]
pub(super) struct Registrations(Rc<RefCell<BTreeMap<String, Outcome>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Accepted,
    Refused,
    Unanswered,
}

impl Registrations {
    /// Records the answer of the bootstrap node at `address`. Logs it if its outcome differs from
    /// the previous one, and returns whether it does.
    pub(super) fn note<T>(&self, address: String, answer: &Result<T, CallError>) -> bool {
        let outcome = match answer {
            Ok(_) => Outcome::Accepted,
            Err(CallError::Refused(_) | CallError::Incompatible(_)) => Outcome::Refused,
            Err(_) => Outcome::Unanswered,
        };
        let previous = self.0.borrow_mut().insert(address.clone(), outcome);
        // A first registration that succeeds is not worth a line.
        let has_changed = outcome != previous.unwrap_or(Outcome::Accepted);
        if has_changed {
            log_answer(&address, answer);
        }
        has_changed
    }
}

/// Logs the answer of the bootstrap node at `address` to a registration.
fn log_answer<T>(address: &str, answer: &Result<T, CallError>) {
    match answer {
        Ok(_) => tracing::info!(address, "the bootstrap node is reachable again"),
        Err(CallError::Refused(why)) => tracing::warn!(
            address,
            "the bootstrap node rejected this node's registration: {why}"
        ),
        Err(CallError::Incompatible(why)) => tracing::warn!(
            address,
            "the bootstrap node rejected this node's registration: {why}"
        ),
        Err(_) => tracing::warn!(
            address,
            "the bootstrap node does not answer; continuing without it and retrying in the \
             background"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_is_news() {
        let registrations = Registrations::default();
        let silence = Err(CallError::Unreachable);
        let answer = Ok(());
        let news = [&answer, &silence, &silence, &answer, &answer, &silence]
            .map(|answer| registrations.note("a".into(), answer));
        assert_eq!(news, [false, true, false, true, false, true]);
        assert!(registrations.note("b".into(), &silence), "another one");
        assert!(
            registrations.note(
                "b".into(),
                &Err::<(), _>(CallError::Refused("another cluster".into()))
            ),
            "another reason"
        );
    }
}
