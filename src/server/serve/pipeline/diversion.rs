//! Gives a handler the bytes that follow its request, for a protocol that actix-web does not know.
//!
//! actix-web would parse them as the next request. So the pipeline goes on holding them back, and
//! the handler takes them from there. The connection carries no further request.

use std::rc::Rc;
use std::task::{Context, Poll};

use actix_web::HttpRequest;
use actix_web::web::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use super::Pipeline;
use crate::serve::Departure;
use crate::serve::departure::Phase;
use crate::serve::framing::Position;

/// Returns all bytes that the client sends after `request`. Returns `None` if the connection does
/// not use HTTP/1, or if the body of the request has not been read to its end.
pub(crate) fn divert(request: &HttpRequest) -> Option<impl Stream<Item = Bytes> + Unpin + use<>> {
    let pipeline = Rc::clone(request.conn_data::<Rc<Pipeline>>()?);
    // Once the body has been read, the position is before the head of the next request.
    if pipeline.position.get() != Position::BeforeHead {
        return None;
    }
    pipeline.position.set(Position::Diverted);

    // If the connection breaks, `poll_diverted` sees no end of the bytes. So the stream also ends
    // when the connection is closed.
    let departure = Departure::of(request);
    let closed = Box::pin(async move { departure.reached(Phase::Closed).await });
    let bytes = stream::poll_fn(move |context| pipeline.poll_diverted(context));
    Some(bytes.take_until(closed))
}

impl Pipeline {
    /// Takes the bytes that are held back, and wakes the connection to read further ones. Returns
    /// `None` once the client has ended its direction and all bytes are taken.
    fn poll_diverted(&self, context: &Context<'_>) -> Poll<Option<Bytes>> {
        let held = self.held.take();
        if !held.is_empty() {
            self.wake();
            return Poll::Ready(Some(held.freeze()));
        }
        if self.has_ended.get() {
            return Poll::Ready(None);
        }
        self.diverted_to.set(Some(context.waker().clone()));
        Poll::Pending
    }
}
