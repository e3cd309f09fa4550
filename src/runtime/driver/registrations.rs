//! Logs one line when a bootstrap node becomes unreachable, and one when it recovers, instead of a
//! line for each retry.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use gossip_cdn_protocol::io::CallError;

/// The bootstrap nodes that did not take this node's last registration, and whether each refused
/// it.
#[derive(Debug, Clone, Default)]
pub(super) struct Registrations(Rc<RefCell<BTreeMap<String, bool>>>);

impl Registrations {
    /// Notes the answer of the bootstrap node at `address`. Returns whether that is news.
    pub(super) fn note<T>(&self, address: String, answer: &Result<T, CallError>) -> bool {
        let mut failed = self.0.borrow_mut();
        let refused = answer
            .as_ref()
            .err()
            .map(|fault| matches!(fault, CallError::Refused(_) | CallError::Incompatible(_)));
        let before = match refused {
            Some(refused) => failed.insert(address.clone(), refused),
            None => failed.remove(&address),
        };
        if before == refused {
            return false;
        }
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
        true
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
