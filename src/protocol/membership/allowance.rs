//! Rate limiting for guests, the untrusted parties that were invited to run nodes in a closed
//! network. A leaky bucket for each guest limits how much of this node's time the guest can use.
//!
//! When a guest causes work, such as a signature check, about four times the duration of that work
//! is added to the guest's debt. The debt drains in real time. So a guest gets about a quarter of
//! the protocol core's time, however many nodes it has.
//!
//! 1. At a debt of [`PAUSE_THRESHOLD`], this node stops requesting records from the guest.
//! 2. At a debt of [`REFUSAL_THRESHOLD`], this node refuses the guest's requests as busy.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::log::rpc::Ask;
use crate::model::owner::OwnerId;
use crate::model::time::Instant;
use crate::wire::{Kind, Request};

/// The price of checking a signature.
pub(crate) const SIGNATURE: Duration = Duration::from_micros(250);
/// The price of a new claim: its signatures, and a write to the disk.
pub(crate) const CLAIM: Duration = Duration::from_millis(5);
/// The price of making this node refute its death, which every member then has to learn.
pub(crate) const REFUTATION: Duration = Duration::from_secs(1);
/// The debt at which this node stops requesting records from a guest.
pub(crate) const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// The debt at which this node refuses a guest's requests.
pub(crate) const REFUSAL_THRESHOLD: Duration = Duration::from_secs(2);

/// Returns the price of answering a request.
pub(crate) fn of_request(request: &Request) -> Duration {
    let scans_store = matches!(
        request.kind(),
        Kind::Keeps | Kind::Handoff | Kind::Garbage | Kind::Sketches | Kind::Items | Kind::Snapshot
    );
    let scans_log = matches!(request, Request::Log(call) if matches!(call.ask, Ask::UpdateMe(_)));
    let needs_handshake = request.kind() == Kind::Callback;
    if scans_store || scans_log || needs_handshake {
        Duration::from_millis(20)
    } else {
        Duration::from_micros(200)
    }
}

/// Returns the price of reading the copies that a guest wants to hand off: about a second for 256
/// MiB. The price is capped, so that one large handoff does not get the guest's requests refused.
pub(crate) fn of_reading(bytes: u64) -> Duration {
    Duration::from_micros(bytes / 256).min(PAUSE_THRESHOLD)
}

/// Returns the price of a request that adds `bytes` to the log of writes, whose tail all owners
/// share.
pub(crate) fn of_logging(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}

/// The debts of the guests.
#[derive(Debug, Default)]
pub(crate) struct Allowances {
    /// When each guest's debt will have drained. Only the founder can add guests, which bounds this
    /// map.
    paid_at: BTreeMap<OwnerId, Instant>,
}

impl Allowances {
    /// Adds `price` to a guest's debt.
    pub(crate) fn charge(&mut self, guest: OwnerId, price: Duration, now: Instant) {
        let paid_at = self.paid_at.entry(guest).or_default();
        *paid_at = now.max(*paid_at) + price;
    }

    /// Returns the part of a guest's debt that has not drained yet.
    pub(crate) fn debt(&self, guest: OwnerId, now: Instant) -> Duration {
        self.paid_at
            .get(&guest)
            .map_or(Duration::ZERO, |paid_at| paid_at.since(now))
    }
}
