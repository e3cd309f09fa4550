//! Lets a handler give up on a client that has closed its connection.
//!
//! The server does not end a request for that reason. In HTTP/1, the client may have closed only
//! its own direction. In HTTP/2, each request has a task that outlives the connection.

use std::rc::Rc;
use std::time::Duration;

use actix_web::HttpRequest;
use tokio::sync::watch;
use tokio::time::sleep;

use super::Connection;

/// How far a connection is from its end. It only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Open,
    /// The client has sent so many later requests that the server would not notice if it left.
    Unwatched,
    /// The client sends nothing more.
    HalfClosed,
    /// A handler has asked the server to close the connection.
    Abandoned,
    Closed,
}

/// Follows the end of a connection. The default belongs to no connection, and its client never
/// leaves.
#[derive(Debug, Clone, Default)]
pub struct Departure(Option<watch::Sender<Phase>>);

impl Departure {
    pub(crate) fn new() -> Self {
        Self(Some(watch::Sender::new(Phase::Open)))
    }

    /// Returns the departure of the client that has sent `request`.
    pub fn of(request: &HttpRequest) -> Self {
        request
            .conn_data::<Rc<Connection>>()
            .map(|connection| connection.departure.clone())
            .unwrap_or_default()
    }

    /// Returns whether the client is known to have closed its direction, or the connection is
    /// nearer to its end than that.
    pub(crate) fn is_half_closed(&self) -> bool {
        let phase = self.0.as_ref().map(|phase| *phase.borrow());
        phase.is_some_and(|phase| phase >= Phase::HalfClosed)
    }

    /// Notes that the client has closed its direction.
    pub(crate) fn begin(&self) {
        self.advance(Phase::HalfClosed);
    }

    /// Waits until the client has closed its direction, or could do so unnoticed, and then for
    /// `grace`. Then closes the connection, and returns when nothing can be sent on it any more.
    /// To keep the connection open, drop the future.
    pub async fn close_after(&self, grace: Duration) {
        self.reached(Phase::Unwatched).await;
        sleep(grace).await;
        self.advance(Phase::Abandoned);
        self.reached(Phase::Closed).await;
    }

    /// Moves to the phase `next`, unless the connection is already in a later one.
    pub(super) fn advance(&self, next: Phase) {
        if let Some(phase) = &self.0 {
            // The connection's own task both calls this and waits for a phase. If it were woken
            // without a change, it would spin.
            phase.send_if_modified(|phase| {
                let is_change = *phase < next;
                *phase = next.max(*phase);
                is_change
            });
        }
    }

    /// Waits until the connection is in the phase `awaited` or a later one. Without a connection,
    /// it waits forever.
    pub(super) async fn reached(&self, awaited: Phase) {
        let Some(sender) = &self.0 else {
            return std::future::pending().await;
        };
        // The wait cannot fail, because `self` keeps the sender alive.
        sender
            .subscribe()
            .wait_for(|phase| *phase >= awaited)
            .await
            .ok();
    }
}
