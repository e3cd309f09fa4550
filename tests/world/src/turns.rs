//! Lets the threads of a test take turns with the tasks of the world.
//!
//! Each thread has a [`Proxy`], which is a task of the world. Polling the proxy lets the thread
//! run, and blocks the world until the thread waits again. So a thread behaves like a task, and
//! tokio decides the order of both.

use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use gossip_cdn_platform::host::{self, Entered};
use tokio::runtime::{EnterGuard, Handle};

use crate::host::Simulated;
use crate::world::Shared;

/// How long a thread may keep its turn, and the test's first thread may wait for one, in real time.
/// It is several times what the longest test takes on a slow machine.
pub(crate) const REAL_LIMIT: Duration = Duration::from_secs(300);

thread_local! {
    static SEAT: RefCell<Option<Seat>> = const { RefCell::new(None) };
}

/// The thread's side of the turns.
struct Seat {
    world: Arc<Shared>,
    /// Each message begins a turn, and has the waker that asks for the next.
    turns: Receiver<Waker>,
    /// Each message ends a turn. Closing the channel ends the last.
    ends: SyncSender<()>,
    waker: Waker,
    /// How long the thread waits for a turn before it panics, in real time.
    patience: Duration,
}

/// The world's side of the turns. It resolves when its thread has left the world.
pub(crate) struct Proxy {
    turns: SyncSender<Waker>,
    ends: Receiver<()>,
}

impl Future for Proxy {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.turns.send(context.waker().clone()).is_err() {
            return Poll::Ready(());
        }
        match self.ends.recv_timeout(REAL_LIMIT) {
            Ok(()) => Poll::Pending,
            Err(RecvTimeoutError::Disconnected) => Poll::Ready(()),
            Err(RecvTimeoutError::Timeout) => {
                panic!("a thread of the test waits for something outside the world")
            }
        }
    }
}

/// What a thread needs to enter a world.
pub(crate) struct Invitation {
    seat: Seat,
    host: Simulated,
}

/// Prepares the turns of a new thread. The caller must have the world poll the proxy.
pub(crate) fn invite(world: &Arc<Shared>, patience: Duration) -> (Proxy, Invitation) {
    let (send_turn, turns) = mpsc::sync_channel(1);
    let (send_end, ends) = mpsc::sync_channel(1);
    let seat = Seat {
        world: Arc::clone(world),
        turns,
        ends: send_end,
        waker: Waker::noop().clone(),
        patience,
    };
    let host = Simulated::of_test(world);
    let proxy = Proxy {
        turns: send_turn,
        ends,
    };
    (proxy, Invitation { seat, host })
}

impl Invitation {
    /// Waits for the first turn of the calling thread.
    pub(crate) fn accept(mut self) -> Member {
        self.seat.await_turn();
        // The guard borrows its handle, and has to outlive this function.
        let runtime: &'static Handle = Box::leak(Box::new(self.seat.world.runtime.clone()));
        SEAT.set(Some(self.seat));
        Member {
            _runtime: runtime.enter(),
            _host: host::enter(std::rc::Rc::new(self.host)),
        }
    }
}

/// Keeps a thread in its world, with the world's clock and the test's machine.
pub(crate) struct Member {
    _runtime: EnterGuard<'static>,
    _host: Entered,
}

impl Drop for Member {
    fn drop(&mut self) {
        leave();
    }
}

/// Ends the last turn of the calling thread.
pub(crate) fn leave() {
    drop(SEAT.take());
}

impl Seat {
    /// Blocks until the world polls the proxy. If the world ends instead, unwinds the thread.
    fn await_turn(&mut self) {
        match self.turns.recv_timeout(self.patience) {
            Ok(waker) => self.waker = waker,
            // The cause of the end has been printed already, if it was a panic.
            Err(RecvTimeoutError::Disconnected) => {
                std::panic::resume_unwind(Box::new("the world has ended"))
            }
            Err(RecvTimeoutError::Timeout) => panic!("the world is stuck, or this wait is endless"),
        }
    }
}

/// Returns the world of the calling thread, if it is a thread of a test in virtual time.
pub(crate) fn world() -> Option<Arc<Shared>> {
    SEAT.with_borrow(|seat| Some(Arc::clone(&seat.as_ref()?.world)))
}

/// Runs `future` on the calling thread. In a world, everything else runs while it waits. Outside,
/// it gets a runtime of its own.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let Some(mut waker) = SEAT.with_borrow(|seat| Some(seat.as_ref()?.waker.clone())) else {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        return builder.enable_all().build().unwrap().block_on(future);
    };

    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        // If the wait unwinds, the thread has no seat any more, and its destructors do not wait.
        let mut seat = SEAT.take().unwrap();
        seat.ends.send(()).ok();
        seat.await_turn();
        waker = seat.waker.clone();
        SEAT.set(Some(seat));
    }
}
