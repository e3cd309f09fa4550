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
/// See the module.
pub(crate) const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// See the module.
pub(crate) const REFUSAL_THRESHOLD: Duration = Duration::from_secs(2);

/// The price of answering a request.
pub(crate) fn of_request(request: &Request) -> Duration {
    let scans = [
        Kind::Keeps,
        Kind::Handoff,
        Kind::Garbage,
        Kind::Sketches,
        Kind::Items,
        Kind::Snapshot,
    ]
    .contains(&request.kind())
        || matches!(request, Request::Log(call) if matches!(call.ask, Ask::UpdateMe(_)));
    // A callback costs a handshake.
    if scans || request.kind() == Kind::Callback {
        Duration::from_millis(20)
    } else {
        Duration::from_micros(200)
    }
}

/// The price of reading copies that a guest wants to leave: a second for 256 MiB, but so little
/// that it is still heard.
pub(crate) fn of_reading(bytes: u64) -> Duration {
    Duration::from_micros(bytes >> 8).min(PAUSE_THRESHOLD)
}

/// The price of a request that adds so many bytes to the log of writes, whose tail all owners
/// share.
pub(crate) fn of_logging(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}

/// When each guest will have no debt any more. Only the founder can add to the guests.
#[derive(Debug, Default)]
pub(crate) struct Allowances(BTreeMap<OwnerId, Instant>);

impl Allowances {
    pub(crate) fn charge(&mut self, guest: OwnerId, price: Duration, now: Instant) {
        let paid = self.0.entry(guest).or_default();
        *paid = now.max(*paid) + price;
    }

    pub(crate) fn debt(&self, guest: OwnerId, now: Instant) -> Duration {
        self.0
            .get(&guest)
            .map_or(Duration::ZERO, |paid| paid.since(now))
    }
}
