//! Runs whole programs inside a test, on simulated machines and in virtual time.
//!
//! After [`World::enter`], the test's [`Process`]es are sets of tasks on one thread, and its
//! [`net`] is a network of pipes in memory. Only files are real.
//!
//! 1. One thing runs at a time: a task of a process, or a [`thread`] of the test. Time passes only
//!    when all of them wait, and then jumps to the next timer.
//! 2. All random choices follow from the seed, so the same test with the same seed does the same.
//! 3. A thread of the test may wait only through this crate. While it waits for anything else, such
//!    as a channel of the standard library, the whole world stands still.
//! 4. A process that panics or spins ends the world, and fails the test.
//!
//! Outside a world, [`net`], [`thread`] and [`time`] do what the standard library does, so the same
//! code serves tests with real processes.

#![expect(
    clippy::disallowed_methods,
    reason = "this crate stands in for the operating system"
)]

#[cfg(not(tokio_unstable))]
compile_error!("add `--cfg tokio_unstable` to RUSTFLAGS, or unset it: see .cargo/config.toml");

mod arguments;
mod folders;
mod host;
mod log;
mod machine;
pub mod net;
mod network;
mod pipe;
mod process;
pub mod thread;
pub mod time;
mod turns;
mod waiter;
mod world;

pub use self::machine::Machine;
pub use self::process::{Launch, Process, Program, Signal};
pub use self::turns::block_on;
pub use self::world::{World, is_virtual};

#[cfg(test)]
mod tests;
