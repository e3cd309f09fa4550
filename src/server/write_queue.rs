//! Admits uploads at the pace at which the node completes them (proposal 0080).
//!
//! 1. An upload enters the queue with its headers, and gets a [`Ticket`] when it is its turn. Its
//!    body waits in the socket until then.
//! 2. A block takes *places* until its write is decided: one, or several if it is large. The number
//!    of places follows the delay that the node measures (`limit`).
//! 3. No place is held while waiting for another, or for a client that is slow. Such an upload
//!    claims a place again when its block is complete, ahead of the uploads that came after it.
//! 4. An upload that has its ticket is refused only if its client has left. Nothing is refused
//!    after its write has begun.
//!
//! `scheduler` decides whose turn it is, and who is refused.

mod limit;
mod scheduler;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix_web::HttpRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use self::scheduler::{Claim, ClaimId, LONG_ENOUGH_TO_LEAVE, Scheduler};
use crate::pool::{Client, Permit, Pool};
use crate::request::client_of;
use crate::serve::Departure;

/// The least and the most time between two checks of a claim that waits. The pause doubles.
const SHORTEST_PAUSE: Duration = Duration::from_millis(125);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The queue of a node's uploads. Clones share it.
#[derive(Debug, Clone)]
pub struct WriteQueue(Arc<Mutex<Scheduler>>);

/// The client of an upload, and its connection.
#[derive(Debug, Clone)]
pub struct Uploader {
    client: Client,
    departure: Departure,
}

/// Why an upload was refused. It has changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shed {
    /// It has waited too long for its turn.
    Overload,
    /// Its client runs as many uploads as it may.
    NoSlot,
    /// Its client has closed the connection after a long wait.
    Abandoned,
}

/// The state of a [`WriteQueue`] at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueStatus {
    /// The uploads that wait for their turn.
    pub waiting: u64,
    /// The places that are taken.
    pub places_used: u64,
    /// The present number of places.
    pub places: u64,
    /// Whether the node serves the newest uploads first, and refuses those that wait for seconds.
    pub is_overloaded: bool,
    /// The uploads that were refused because of overload, since the start.
    pub refused: u64,
    /// The uploads whose clients have left after a long wait, since the start.
    pub abandoned: u64,
}

/// An upload that has had its turn. It keeps its slot and its places until all clones are dropped.
///
/// The default is for the node's own writes, which never wait.
#[derive(Debug, Clone, Default)]
pub struct Ticket(Option<Arc<Admitted>>);

#[derive(Debug)]
struct Admitted {
    queue: WriteQueue,
    uploader: Uploader,
    /// Whether it has waited so long that its client may have given up.
    has_waited: AtomicBool,
    slot: Option<Permit>,
    place: Mutex<Option<Place>>,
}

/// A claim to the places of one block. Dropping it frees them, or ends the wait for them.
#[derive(Debug)]
pub struct Place {
    queue: WriteQueue,
    id: ClaimId,
}

impl Uploader {
    /// Returns the uploader who has sent `request`.
    pub fn of(request: &HttpRequest) -> Self {
        Self {
            client: client_of(request),
            departure: Departure::of(request),
        }
    }
}

impl WriteQueue {
    /// Creates an empty queue. Each admitted upload takes one of the `slots`.
    pub fn new(slots: Pool) -> Self {
        Self(Arc::new(Mutex::new(Scheduler::new(slots, Instant::now()))))
    }

    /// Waits for the turn of an upload, and returns its ticket. `bytes` is its announced length, or
    /// 0 if that is unknown. Fails if the upload is refused, or if its client gives up.
    pub async fn enter(&self, uploader: Uploader, bytes: u64) -> Result<Ticket, Shed> {
        let entered = Instant::now();
        let claim = Claim::turn(uploader.client, bytes);
        let place = self.new_place();
        let slot = self.wait(&place, claim, &uploader.departure).await?;
        let admitted = Admitted {
            queue: self.clone(),
            uploader,
            has_waited: AtomicBool::new(entered.elapsed() >= LONG_ENOUGH_TO_LEAVE),
            slot,
            place: Mutex::new(Some(place)),
        };
        if admitted.is_abandoned() {
            return Err(Shed::Abandoned);
        }
        Ok(Ticket(Some(Arc::new(admitted))))
    }

    /// Returns a handle with the id for a new claim. It holds no places until [`Self::wait`] has
    /// succeeded for it.
    fn new_place(&self) -> Place {
        Place {
            queue: self.clone(),
            id: self.0.lock().new_id(),
        }
    }

    /// Queues `claim` under the id of `place`, and waits until it is granted or refused. Returns
    /// the slot if the claim is that of a new upload.
    async fn wait(
        &self,
        place: &Place,
        claim: Claim,
        departure: &Departure,
    ) -> Result<Option<Permit>, Shed> {
        let entered = Instant::now();
        let mut grant = self.0.lock().add(place.id, claim, entered)?;
        loop {
            // Pausing for as long as the claim has waited so far doubles that time in each round.
            let pause = entered.elapsed().clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            if let Ok(granted) = timeout(pause, &mut grant).await {
                // The channel closes only if the scheduler has dropped the claim without granting
                // it.
                return granted.map_err(|_| Shed::Overload);
            }
            let has_left = departure.is_half_closed();
            self.0.lock().check(place.id, has_left, Instant::now())?;
        }
    }

    /// Returns the present state of the queue.
    pub fn status(&self) -> QueueStatus {
        self.0.lock().status(Instant::now())
    }
}

impl Ticket {
    /// Notes that so many `bytes` of the upload have arrived. While enough bytes arrive, the node
    /// counts as busy, and lets slow uploads keep their places for longer.
    pub fn on_bytes(&self, bytes: usize) {
        if let Some(admitted) = &self.0
            && let Some(place) = &*admitted.place.lock()
        {
            let mut scheduler = admitted.queue.0.lock();
            scheduler.on_bytes(place.id, bytes as u64, Instant::now());
        }
    }

    /// Takes the places for a complete block of so many `bytes`, whose write follows. Waits for
    /// them unless the upload still has those of its turn. Fails only with [`Shed::Abandoned`].
    pub async fn on_block(&self, bytes: u64) -> Result<(), Shed> {
        let Some(admitted) = &self.0 else {
            return Ok(());
        };
        let queue = &admitted.queue;
        let claim = Claim::block(admitted.uploader.client, bytes);
        // The ticket is empty if `take_place` has removed its places, as for an earlier block that
        // is still being written.
        let place = self.take_place().unwrap_or_else(|| queue.new_place());
        let began = Instant::now();
        let has_places = queue.0.lock().reuse_for_block(place.id, claim, began);
        if !has_places {
            queue
                .wait(&place, claim, &admitted.uploader.departure)
                .await?;
        }
        if began.elapsed() >= LONG_ENOUGH_TO_LEAVE {
            admitted.has_waited.store(true, Ordering::Relaxed);
        }
        if admitted.is_abandoned() {
            // Merely dropping `place` would count as a finished write, and adjust the limit.
            queue.0.lock().cancel(place.id);
            return Err(Shed::Abandoned);
        }
        *admitted.place.lock() = Some(place);
        Ok(())
    }

    /// Takes the places out of the ticket, for a block that is written while the next one arrives.
    pub fn take_place(&self) -> Option<Place> {
        self.0.as_ref()?.place.lock().take()
    }

    /// Frees the places of a block whose write has to wait for the client after all.
    pub fn give_up_place(&self) {
        if let Some(place) = self.take_place() {
            place.queue.0.lock().cancel(place.id);
        }
    }
}

impl Admitted {
    /// Returns whether the client has given up: it has closed its direction, and the upload has had
    /// a long wait.
    fn is_abandoned(&self) -> bool {
        self.has_waited.load(Ordering::Relaxed) && self.uploader.departure.is_half_closed()
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let is_abandoned = self.is_abandoned();
        // Free the slot first, so that the scheduler can give it to the next upload.
        self.slot = None;
        let mut scheduler = self.queue.0.lock();
        scheduler.on_upload_ended(is_abandoned, Instant::now());
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.queue.0.lock().release(self.id, Instant::now());
    }
}
