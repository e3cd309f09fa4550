//! Wakes the tasks that wait for connections, in an order that follows from the seed alone.
//!
//! A library that keeps connections in a hash map, such as the pool of `awc`, closes them in
//! another order in each run. If that woke the other ends at once, they would run in that order
//! too. So the tasks are collected, and one task of the world wakes them by the age of their
//! connections.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep_until};

/// The waiters of one world.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    next_number: AtomicU64,
    /// The tasks that must be woken, by the number of their waiter.
    due: Mutex<BTreeMap<u64, Waker>>,
    has_due: Notify,
}

impl Waiters {
    pub(crate) fn add(self: &Arc<Self>) -> Waiter {
        Waiter {
            all: Arc::clone(self),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            waker: None,
            timer: None,
        }
    }

    /// Wakes the tasks that are due, for as long as the world exists.
    pub(crate) async fn keep_waking(self: Arc<Self>) {
        loop {
            self.has_due.notified().await;
            let due = std::mem::take(&mut *self.due.lock());
            for waker in due.into_values() {
                waker.wake();
            }
        }
    }
}

/// A task that waits for a change, or for a time.
#[derive(Debug)]
pub(crate) struct Waiter {
    all: Arc<Waiters>,
    number: u64,
    waker: Option<Waker>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Waiter {
    /// Registers the current task, to be woken at the first of `times` at the latest.
    pub(crate) fn wait(&mut self, context: &mut Context<'_>, times: [Option<Instant>; 2]) {
        self.waker = Some(context.waker().clone());
        let first = times.into_iter().flatten().min();
        self.timer = first.map(|time| Box::pin(sleep_until(time)));
        if let Some(timer) = &mut self.timer
            && timer.as_mut().poll(context).is_ready()
        {
            context.waker().wake_by_ref();
        }
    }

    /// Has the task woken before any time passes.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            self.all.due.lock().insert(self.number, waker);
            self.all.has_due.notify_one();
        }
    }
}
