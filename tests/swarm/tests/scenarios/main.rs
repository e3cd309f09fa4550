//! Long stories about whole nodes in virtual time, with kills, cuts and wrong clocks. Unlike the
//! swarm, which draws its faults at random, each scenario brings about one situation and checks
//! exactly what must follow.

#![expect(
    clippy::disallowed_methods,
    reason = "a test reads its seed from the environment"
)]

mod clocks;
mod doctor;
mod equal_nodes;
mod events;
mod loss;
mod peers;
mod s3;
mod steady_client;
mod trash;

use gossip_cdn_world::{Program, World};

/// Moves the test into virtual time, until the result is dropped. The variable `WORLD_SEED` gives
/// it other delays and random bytes.
fn virtual_time() -> World {
    let seed = std::env::var("WORLD_SEED").map_or(0, |seed| seed.parse().unwrap());
    let program = Program {
        definition: gossip_cdn_program::definition,
        run: gossip_cdn_program::run,
    };
    World::enter(seed, program)
}
