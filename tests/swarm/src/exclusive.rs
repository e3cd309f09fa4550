//! State that the threads of the swarm share.

use parking_lot::{Mutex, MutexGuard};

/// A value that one thread uses at a time. The threads of a world take turns, so none ever has to
/// wait for it.
#[derive(Debug, Default)]
pub(crate) struct Exclusive<T>(Mutex<T>);

impl<T> Exclusive<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Gives access to the value. Drop the result before any request or sleep.
    #[track_caller]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        let guard = self.0.try_lock();
        guard.expect("a lock is held twice, or across a request or a sleep")
    }

    pub(crate) fn set(&self, value: T) {
        *self.lock() = value;
    }

    /// Returns a copy of the value, and keeps no lock.
    pub(crate) fn get(&self) -> T
    where
        T: Clone,
    {
        self.lock().clone()
    }
}
