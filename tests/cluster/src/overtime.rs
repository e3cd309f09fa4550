//! A watchdog that kills a child process after a timeout, so that a test fails instead of hanging.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// How long a process may run: several times as long as the longest test takes on a slow machine.
const LIMIT: Duration = Duration::from_secs(600);

/// By process id: when it began, and for which test.
static RUNNING: LazyLock<Mutex<BTreeMap<u32, (Instant, String)>>> = LazyLock::new(|| {
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(Duration::from_secs(1));
            if !UNLIMITED.load(Ordering::Relaxed) {
                end_overdue(LIMIT);
            }
        }
    });
    Mutex::default()
});

static UNLIMITED: AtomicBool = AtomicBool::new(false);

/// Turns the limit off, for programs that measure for longer while somebody watches.
pub fn allow() {
    UNLIMITED.store(true, Ordering::Relaxed);
}

/// A running process. Drop this value once the process was waited for, because the system may then
/// reuse its id.
#[derive(Debug)]
pub struct Running(u32);

impl Running {
    /// Starts the time limit.
    pub fn new(child: &Child) -> Self {
        let test = std::thread::current().name().unwrap_or("a test").to_owned();
        running().insert(child.id(), (Instant::now(), test));
        Self(child.id())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        running().remove(&self.0);
    }
}

fn running() -> MutexGuard<'static, BTreeMap<u32, (Instant, String)>> {
    RUNNING.lock().unwrap()
}

fn end_overdue(limit: Duration) {
    for (id, (_, test)) in running().extract_if(.., |_, (start, _)| start.elapsed() > limit) {
        // This writes to stderr directly, because the output of a test is shown only when it has
        // ended.
        drop(writeln!(
            std::io::stderr(),
            "{test} is not done after {limit:?}: its process {id} is ended"
        ));
        drop(
            Command::new("kill")
                .args(["-KILL", &id.to_string()])
                .status(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_for_a_process_waits_no_longer_than_it_may_run() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let _running = Running::new(&child);
        end_overdue(LIMIT);
        assert!(child.try_wait().unwrap().is_none(), "it has time left");
        end_overdue(Duration::ZERO);
        assert!(!child.wait().unwrap().success());
    }
}
