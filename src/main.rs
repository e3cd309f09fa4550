//! The `gossip-cdn` binary: runs the program on this machine.
//!
//! Only this file exits the process. `docs/architecture.md` is the map of the code.

use actix_rt::System;
use gossip_cdn_program::{definition, run};

/// jemalloc returns the memory of closed connections to the system within seconds; the C library's
/// allocator keeps it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() {
    let system = System::new();
    let exit_code = system.block_on(run(definition(), std::env::args_os().collect()));
    // Exit without dropping the system, which would wait for any thread that still reads standard
    // input.
    std::process::exit(exit_code)
}
