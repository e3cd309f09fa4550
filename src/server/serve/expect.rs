//! Sends `100 Continue` only when the handler begins to read the body (RFC 9110 section 10.1.1).
//!
//! actix-web writes it as soon as it has parsed the headers. So its bytes are kept from the socket
//! until the body is first polled, and are dropped if the handler responds before that. A client
//! that asks therefore sends no body that is refused, or whose turn has not come.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use actix_http::{Payload, Request};
use futures_util::{StreamExt as _, stream};

/// The length of the interim response that actix-web writes.
const LENGTH: usize = "HTTP/1.1 100 Continue\r\n\r\n".len();

/// The `100 Continue` for the current request of an HTTP/1 connection.
#[derive(Default)]
pub(super) struct Continue {
    state: Cell<State>,
    /// Wakes the connection, if it has tried to write.
    writer: Cell<Option<Waker>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Writes pass.
    #[default]
    Open,
    /// It is the next thing that actix-web writes, and must wait.
    Withheld,
    /// So many of its bytes are still to be dropped.
    Cancelled(usize),
}

impl Continue {
    /// Withholds the interim response that `request` has asked for, if any, until its body is
    /// polled. All earlier responses must have been written.
    pub(super) fn withhold(self: &Rc<Self>, request: &mut Request) {
        if !request.head().expect() || matches!(request.payload(), Payload::None) {
            return;
        }
        self.state.set(State::Withheld);
        let interim = Rc::clone(self);
        let mut payload = request.take_payload();
        let mut is_first_poll = true;
        let body = stream::poll_fn(move |context| {
            if is_first_poll {
                is_first_poll = false;
                interim.stop_withholding(State::Open);
            }
            payload.poll_next_unpin(context)
        });
        *request.payload() = Payload::Stream {
            payload: Box::pin(body),
        };
    }

    /// Drops the interim response if it is still withheld, and returns whether it was. The
    /// connection must then close, because its client may or may not send the body.
    pub(super) fn cancel(&self) -> bool {
        self.stop_withholding(State::Cancelled(LENGTH))
    }

    /// Moves from [`State::Withheld`] to `next`, and wakes the connection if it waits to write. In
    /// any other state, does nothing and returns false.
    fn stop_withholding(&self, next: State) -> bool {
        if self.state.get() != State::Withheld {
            return false;
        }
        self.state.set(next);
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
        true
    }

    /// Handles a write of `length` bytes in place of the socket: it is pending while the interim
    /// response is withheld, and pretends to write the bytes of a cancelled one. Returns `None` if
    /// the write may go to the socket.
    pub(super) fn intercept(
        &self,
        context: &Context<'_>,
        length: usize,
    ) -> Option<Poll<io::Result<usize>>> {
        match self.state.get() {
            // `Cancelled` has the number of bytes that are still to be dropped.
            State::Open | State::Cancelled(0) => None,
            State::Withheld => {
                self.writer.set(Some(context.waker().clone()));
                Some(Poll::Pending)
            }
            State::Cancelled(left) => {
                let dropped = left.min(length);
                self.state.set(State::Cancelled(left - dropped));
                Some(Poll::Ready(Ok(dropped)))
            }
        }
    }
}
