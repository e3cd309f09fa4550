//! Tracks the seed addresses through which this node discovers members: bootstrap nodes, and
//! addresses that an operator has added.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use super::retry::Retry;
use crate::model::time::Instant;
use crate::wire::{JOIN_PERIOD, SMALL_CALL};

/// How often a node renews its registration with a bootstrap node. A bootstrap node that does not
/// answer is called no less often, because it may come back without its disk, and must then hear of
/// the network's log before it names a founder.
pub(crate) const RENEWAL: Duration = Duration::from_secs(5);
const _: () = assert!(
    SMALL_CALL.as_secs() + RENEWAL.as_secs() < JOIN_PERIOD.as_secs(),
    "a failed call and its pause must fit"
);
/// The maximum number of introduced addresses that have not answered yet. A further one replaces
/// the oldest.
pub(crate) const MAX_CONTACTS: usize = 64;

#[derive(Debug, Clone)]
struct Contact {
    address: String,
    retry: Retry,
    /// Whether a call to the address is in flight.
    is_calling: bool,
    /// Whether the latest registration succeeded; `None` before the first one has ended.
    is_registered: Option<bool>,
}

impl Contact {
    /// Creates a contact whose first call is due at once.
    fn new(address: String, now: Instant) -> Self {
        Self {
            address,
            retry: Retry::starting(now),
            is_calling: false,
            is_registered: None,
        }
    }
}

/// The seed addresses, and when each is called next.
#[derive(Debug)]
pub(crate) struct Contacts {
    bootstraps: Vec<Contact>,
    /// The addresses that an operator has added, until they answer. The oldest comes first.
    introduced: Vec<Contact>,
}

impl Contacts {
    /// Creates the contacts from the addresses of the bootstrap nodes, and the introduced addresses
    /// that have not answered yet.
    pub(crate) fn new(bootstraps: Vec<String>, introduced: Vec<String>, now: Instant) -> Self {
        let contact = |address| Contact::new(address, now);
        Self {
            bootstraps: bootstraps.into_iter().map(contact).collect(),
            introduced: introduced.into_iter().map(contact).collect(),
        }
    }

    /// Returns the addresses of the bootstrap nodes.
    pub(crate) fn bootstraps(&self) -> Vec<String> {
        self.bootstraps
            .iter()
            .map(|contact| contact.address.clone())
            .collect()
    }

    /// Returns for each bootstrap node whether the latest registration there succeeded, or `None`
    /// before the first one has ended.
    pub(crate) fn registrations(&self) -> BTreeMap<String, Option<bool>> {
        self.bootstraps
            .iter()
            .map(|contact| (contact.address.clone(), contact.is_registered))
            .collect()
    }

    /// Returns the introduced addresses that have not answered yet.
    pub(crate) fn introduced(&self) -> Vec<String> {
        self.introduced
            .iter()
            .map(|contact| contact.address.clone())
            .collect()
    }

    /// Returns when the next call is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let contacts = self.bootstraps.iter().chain(&self.introduced);
        contacts
            .filter(|contact| !contact.is_calling)
            .map(|contact| contact.retry.at)
            .min()
    }

    /// Returns the bootstrap nodes to call now. The caller reports each result to
    /// [`Self::on_join_ended`].
    pub(crate) fn due_bootstraps(&mut self, now: Instant) -> Vec<String> {
        begin_due_calls(&mut self.bootstraps, now)
    }

    /// Returns the introduced addresses to call now. The caller reports each result to
    /// [`Self::on_introduction_ended`].
    pub(crate) fn due_introduced(&mut self, now: Instant) -> Vec<String> {
        begin_due_calls(&mut self.introduced, now)
    }

    /// Records the result of a registration with a bootstrap node, and schedules the next one
    /// within [`RENEWAL`].
    pub(crate) fn on_join_ended(
        &mut self,
        address: &str,
        is_answered: bool,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) {
        for contact in &mut self.bootstraps {
            if contact.address != address {
                continue;
            }
            contact.is_calling = false;
            contact.is_registered = Some(is_answered);
            if is_answered {
                contact.retry = Retry::starting(now + RENEWAL);
            } else {
                contact.retry.back_off(now, rng);
                contact.retry.pause = contact.retry.pause.min(RENEWAL);
            }
        }
    }

    /// Remembers an address that an operator has introduced, and whose first call has failed.
    /// Returns whether the address is new.
    pub(crate) fn introduce(
        &mut self,
        address: String,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) -> bool {
        let is_known = self
            .introduced
            .iter()
            .any(|contact| contact.address == address);
        if is_known {
            return false;
        }
        if self.introduced.len() >= MAX_CONTACTS {
            self.introduced.remove(0);
        }
        let mut contact = Contact::new(address, now);
        contact.retry.back_off(now, rng);
        self.introduced.push(contact);
        true
    }

    /// Records the result of a call to an introduced address. Returns whether the list of addresses
    /// has changed.
    ///
    /// The result `is_final` if the address belongs to a member now, or has refused this node for
    /// good. The address is then removed. Otherwise it is called again later.
    pub(crate) fn on_introduction_ended(
        &mut self,
        address: &str,
        is_final: bool,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) -> bool {
        if is_final {
            let count_before = self.introduced.len();
            self.introduced.retain(|contact| contact.address != address);
            return self.introduced.len() != count_before;
        }
        for contact in &mut self.introduced {
            if contact.address == address {
                contact.is_calling = false;
                contact.retry.back_off(now, rng);
            }
        }
        false
    }

    pub(crate) fn check(&self) {
        assert!(
            self.introduced.len() <= MAX_CONTACTS,
            "the number of introduced addresses must not exceed MAX_CONTACTS"
        );
    }
}

/// Marks the contacts whose call is due as being called, and returns their addresses.
fn begin_due_calls(contacts: &mut [Contact], now: Instant) -> Vec<String> {
    let mut addresses = Vec::new();
    for contact in contacts {
        if !contact.is_calling && contact.retry.at <= now {
            contact.is_calling = true;
            addresses.push(contact.address.clone());
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn an_address_given_by_hand_is_tried_again_soon() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut contacts = Contacts::new(vec![], vec![], Instant(0));
        assert!(contacts.introduce("http://a".into(), Instant(0), &mut rng));
        assert_eq!(contacts.due_introduced(Instant(SECOND)), ["http://a"]);
        contacts.on_introduction_ended("http://a", false, Instant(SECOND), &mut rng);
        assert!(
            contacts
                .deadline()
                .is_some_and(|next| next <= Instant(3 * SECOND))
        );
    }

    #[test]
    fn a_bootstrap_node_is_called_every_five_seconds_whether_or_not_it_answers() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut contacts = Contacts::new(vec!["http://b".into()], vec![], Instant(0));
        assert_eq!(contacts.due_bootstraps(Instant(0)), ["http://b"]);
        assert!(
            contacts.due_bootstraps(Instant(SECOND)).is_empty(),
            "one call at a time"
        );
        contacts.on_join_ended("http://b", true, Instant(SECOND), &mut rng);
        assert_eq!(contacts.deadline(), Some(Instant(6 * SECOND)));
        let mut now = Instant(6 * SECOND);
        for _ in 0..20 {
            contacts.due_bootstraps(now);
            contacts.on_join_ended("http://b", false, now, &mut rng);
            now = contacts.deadline().expect("tried for ever");
        }
        let last = now;
        contacts.due_bootstraps(now);
        contacts.on_join_ended("http://b", false, now, &mut rng);
        let pause = contacts.deadline().expect("tried for ever").since(last);
        assert!(pause <= RENEWAL && pause >= RENEWAL * 4 / 5, "{pause:?}");
    }
}
