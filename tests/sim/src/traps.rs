//! Defines *traps*: scripted scenarios for the planted bugs that random seeds reach too rarely.
//!
//! A trap rarely asserts anything itself. It leads a network into one situation, and the usual
//! checks must fail there with the bug and hold without it.

pub mod copies;
pub mod pushes;
pub mod tombstones;
pub mod uploads;

use std::time::Duration;

use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::planted::Bug;
use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_protocol::{BlobId, Command};

use crate::client::{self, ClientRequest, STRONG};
use crate::faults::Plan;
use crate::plant::Plant;
use crate::report::{Outcome, run};
use crate::world::{Again, Settings, Unsynced, World};

const SECOND: Duration = Duration::from_secs(1);
/// Most seeds in which a trap must catch its bug.
const SEEDS: u64 = 10;

/// Periods of a fifth of a second, and no more of a tail than the rules demand.
pub const BRIEF: Retention = Retention {
    period: Duration::from_millis(200),
    period_bytes: 1 << 20,
    tail: Duration::ZERO,
    tail_bytes: 0,
    slots: 2,
    tombstones: Duration::from_hours(1),
};

/// A scenario, and the bug that it catches.
#[derive(Debug, Clone, Copy)]
pub struct Trap {
    /// The bug.
    pub plant: Plant,
    script: fn(&mut World),
}

/// All traps.
pub const TRAPS: [Trap; 56] = [
    Trap {
        plant: Plant::Core(Bug::NetworksMerged),
        script: a_lone_node_meets_another_network,
    },
    Trap {
        plant: Plant::Core(Bug::NoRefusal),
        script: tombstones::a_catch_up_is_slow,
    },
    Trap {
        plant: Plant::Core(Bug::NothingDropped),
        script: tombstones::a_node_returns_after_the_floor,
    },
    Trap {
        plant: Plant::Core(Bug::DropAboveFloor),
        script: tombstones::a_node_returns_after_the_floor,
    },
    Trap {
        plant: Plant::Core(Bug::FloorNotAdopted),
        script: tombstones::a_node_returns_after_the_floor,
    },
    Trap {
        plant: Plant::Core(Bug::IncompleteVouches),
        script: tombstones::a_catch_up_is_slow,
    },
    Trap {
        plant: Plant::Core(Bug::NoCrossCheck),
        script: tombstones::a_source_has_lost_a_record_unawares,
    },
    Trap {
        plant: Plant::Core(Bug::CrossCheckNotMerged),
        script: tombstones::a_source_has_lost_a_key_that_was_overwritten,
    },
    Trap {
        plant: Plant::Core(Bug::GiverUpVouches),
        script: tombstones::an_only_voter_has_lost_a_record,
    },
    Trap {
        plant: Plant::Core(Bug::RecoveryBelowFloor),
        script: tombstones::a_stale_node_recovers,
    },
    Trap {
        plant: Plant::Core(Bug::PinByTimer),
        script: a_batch_is_decided_long_after_its_client_gave_up,
    },
    Trap {
        plant: Plant::PinLetGo,
        script: placement_moves_bytes_that_a_request_pins,
    },
    Trap {
        plant: Plant::Core(Bug::ShardsNotAwaited),
        script: pushes::one_shard_does_not_arrive,
    },
    Trap {
        plant: Plant::Core(Bug::OldPinsDropped),
        script: pushes::the_only_holders_recover_while_the_others_decide,
    },
    Trap {
        plant: Plant::EncoderUnchecked,
        script: pushes::a_node_with_a_faulty_encoder_has_the_client,
    },
    Trap {
        plant: Plant::Core(Bug::NoExpiry),
        script: a_copy_of_a_request_arrives_after_the_tail,
    },
    Trap {
        plant: Plant::Core(Bug::RejectedEarly),
        script: a_crash_undoes_the_plain_release_of_a_lock,
    },
    Trap {
        plant: Plant::Core(Bug::BarrierJoined),
        script: a_read_comes_while_an_older_barrier_waits,
    },
    Trap {
        plant: Plant::Core(Bug::BarrierOldEpoch),
        script: new_voters_write_without_half_of_the_old_ones,
    },
    Trap {
        plant: Plant::Core(Bug::SilentVoterAnswers),
        script: a_voter_has_forgotten_its_vote,
    },
    Trap {
        plant: Plant::Core(Bug::ListAhead),
        script: gossip_brings_the_later_of_two_writes,
    },
    Trap {
        plant: Plant::Core(Bug::IncompleteCounts),
        script: a_disk_fills_during_a_catch_up,
    },
    Trap {
        plant: Plant::Core(Bug::SlotAtEnd),
        script: the_log_is_cut_again_during_a_catch_up,
    },
    Trap {
        plant: Plant::DamageIgnored,
        script: a_record_is_damaged,
    },
    Trap {
        plant: Plant::Core(Bug::TimelineUnranked),
        script: the_old_majority_outlives_a_recovery,
    },
    Trap {
        plant: Plant::Core(Bug::TimelineUnfenced),
        script: the_old_majority_outlives_a_recovery,
    },
    Trap {
        plant: Plant::Core(Bug::RecoveryMergesLostBatch),
        script: a_survivor_holds_a_batch_that_has_lost,
    },
    Trap {
        plant: Plant::Core(Bug::VersionNotArchived),
        script: World::swarm_versions,
    },
    Trap {
        plant: Plant::Core(Bug::ArchiveNotAwaited),
        script: World::overwrite_on_the_losing_side,
    },
    Trap {
        plant: Plant::Core(Bug::CollectedUnsettled),
        script: World::restore_and_destroy,
    },
    Trap {
        plant: Plant::Core(Bug::StaysSettled),
        script: copies::gossip_brings_half_of_a_rename,
    },
    Trap {
        plant: Plant::Core(Bug::UnpinnedUnsettled),
        script: copies::a_rename_overtakes_its_upload,
    },
    Trap {
        plant: Plant::Core(Bug::FirstRemovalMissed),
        script: copies::a_renamed_key_is_written_again_in_the_same_slot,
    },
    Trap {
        plant: Plant::Core(Bug::GarbageWithoutBarrier),
        script: copies::a_peer_has_never_heard_of_the_source,
    },
    Trap {
        plant: Plant::Core(Bug::SourceUnchecked),
        script: copies::the_source_is_deleted_first,
    },
    Trap {
        plant: Plant::Core(Bug::CopyNotRecovered),
        script: copies::only_the_lost_leader_has_applied_a_copy,
    },
    Trap {
        plant: Plant::Core(Bug::FirstBlockChecked),
        script: uploads::the_second_part_is_replaced_during_a_completion,
    },
    Trap {
        plant: Plant::Core(Bug::AbortedCompleted),
        script: uploads::an_abort_overtakes_a_completion,
    },
    Trap {
        plant: Plant::Core(Bug::UploadLeftOpen),
        script: uploads::an_upload_is_completed,
    },
    Trap {
        plant: Plant::Core(Bug::PlainUploadLeftOpen),
        script: uploads::a_plain_upload_is_completed,
    },
    Trap {
        plant: Plant::Core(Bug::HeirNotAwaited),
        script: uploads::gossip_brings_the_end_of_a_part_first,
    },
    Trap {
        plant: Plant::Core(Bug::HeirOfHeirNotAwaited),
        script: uploads::gossip_brings_the_ends_of_two_parts_first,
    },
    Trap {
        plant: Plant::Core(Bug::EventOverwritten),
        script: World::swarm_versions,
    },
    Trap {
        plant: Plant::Core(Bug::ResolutionAnnounced),
        script: World::swarm_conflicts,
    },
    Trap {
        plant: Plant::Core(Bug::ImportRevives),
        script: World::race_an_import,
    },
    Trap {
        plant: Plant::Core(Bug::ImportMarkKept),
        script: World::race_an_import,
    },
    Trap {
        plant: Plant::Core(Bug::EarlyDeleteForgotten),
        script: World::race_an_import,
    },
    Trap {
        plant: Plant::Core(Bug::LockIgnored),
        script: World::swarm_versions,
    },
    Trap {
        plant: Plant::Core(Bug::LoserSuperseded),
        script: World::swarm_conflicts,
    },
    Trap {
        plant: Plant::Core(Bug::LoserLockDropped),
        script: World::hold_on_the_losing_side,
    },
    Trap {
        plant: Plant::Core(Bug::LatestClockTrusted),
        script: World::swarm_clocks,
    },
    Trap {
        plant: Plant::Core(Bug::OwnClockTrusted),
        script: World::swarm_clocks,
    },
    Trap {
        plant: Plant::Core(Bug::DatedByStamp),
        script: World::swarm_clocks,
    },
    Trap {
        plant: Plant::Core(Bug::DateUnmarked),
        script: World::swarm_clocks,
    },
    Trap {
        plant: Plant::Core(Bug::RetentionWithoutTime),
        script: World::swarm_clocks,
    },
    Trap {
        plant: Plant::Core(Bug::HalfInOneZone),
        script: World::lose_each_zone,
    },
];

impl Trap {
    /// Runs the scenario, with its bug or without. One with random steps may miss its bug, so it
    /// gets a few seeds.
    pub fn spring(self, is_planted: bool, trace: bool) -> Outcome {
        let settings = Settings {
            plant: is_planted.then_some(self.plant),
            trace,
            ..Settings::default()
        };
        let attempt = |seed| {
            run(
                seed,
                World::new(seed, settings.clone(), |_| Plan::calm()),
                self.script,
            )
        };
        let seeds = if is_planted { SEEDS } else { 0 };
        (1..=seeds)
            .map(attempt)
            .find(|outcome| outcome.finding().is_some())
            .unwrap_or_else(|| attempt(1))
    }
}

/// Starts three voters with an empty strong bucket. The first one leads.
pub fn three_voters(world: &mut World, retention: Retention) {
    world.retain(retention);
    world.founds(0);
    world.acquainted(3);
    world.run_for(5 * SECOND);
    world.write_and_wait(0, STRONG[0].make());
    world.run_for(SECOND);
}

/// Adds a host and starts it.
pub fn newcomer(world: &mut World) -> usize {
    let host = world.add();
    world.start(host);
    host
}

/// Decides slots that change nothing, until all earlier ones have left a [`BRIEF`] tail.
pub fn outlast_the_tail(world: &mut World, host: usize) {
    for _ in 0..4 {
        world.write_and_wait(host, STRONG[1].delete(0));
        world.run_for(BRIEF.period);
    }
}

fn put(world: &mut World, host: usize, key: usize, seed: u64) {
    world.write_and_wait(host, STRONG[0].put(key, seed));
}

/// A node with a bucket of its own finds three others, which have a bucket of the same name.
fn a_lone_node_meets_another_network(world: &mut World) {
    three_voters(world, Retention::default());
    let cut = world.split([3]);
    world.founds(3);
    let lone = newcomer(world);
    world.run_for(3 * SECOND);
    world.write_and_wait(lone, STRONG[0].make());
    put(world, lone, 0, 1);
    world.mend(cut);
    world.run_for(20 * SECOND);
    let has_leaked = world.record(0, STRONG[0].keys[0]).winner().is_some();
    world.require(!has_leaked, "a record has passed between two networks");

    if let Some(log) = world.founding(0) {
        world.ask(lone, Command::AdoptLog(log.id));
    }
    world.run_for(20 * SECOND);
}

/// Host 2 misses a write and the slots after it, and is reachable again when they are cut.
fn miss_a_write(world: &mut World, key: usize) {
    let cut = world.split([2]);
    let skips = world.coverage().skips;
    put(world, 0, key, key as u64);
    outlast_the_tail(world, 0);
    world.mend(cut);
    world.write(0, STRONG[1].delete(0));
    world.wait_for(|world| (world.coverage().skips > skips).then_some(()));
    world.run_for(SECOND / 2);
}

fn a_batch_is_decided_long_after_its_client_gave_up(world: &mut World) {
    three_voters(world, BRIEF);
    (1..3).for_each(|host| world.hold(host, Kind::Log));
    put(world, 0, 0, 1);
    world.run_for(5 * SECOND);
    (1..3).for_each(|host| world.release(host, Kind::Log));
    world.run_for(20 * SECOND);
}

/// A loose blob has the same bytes, so they move away from drained nodes. Then that blob is
/// deleted.
fn placement_moves_bytes_that_a_request_pins(world: &mut World) {
    let loose = BlobId(uuid::Uuid::from_u128(1));
    world.max_voters(3);
    three_voters(world, Retention::default());
    let requester = newcomer(world);
    world.set_copies(0, 2, 0);
    world.write(0, ClientRequest::put(Some(loose), 1, 1000));
    world.run_for(20 * SECOND);
    (0..3).for_each(|host| world.hold(host, Kind::Submit));
    put(world, requester, 0, 1);
    world
        .keeping(loose)
        .into_iter()
        .for_each(|host| world.drain(host, true));
    world.run_for(30 * SECOND);
    world.write(0, ClientRequest::delete(loose));
    world.run_for(2 * SECOND);
    (0..3).for_each(|host| world.release(host, Kind::Submit));
    world.run_for(5 * SECOND);
}

/// The requester gets no answer from the leader, and orders its request itself.
fn a_copy_of_a_request_arrives_after_the_tail(world: &mut World) {
    three_voters(world, BRIEF);
    world.hold(0, Kind::Submit);
    put(world, 2, 0, 1);
    put(world, 2, 0, 2);
    outlast_the_tail(world, 2);
    world.release(0, Kind::Submit);
    world.run_for(5 * SECOND);
}

/// A conditional release comes while the plain one waits for the leader's disk.
fn a_crash_undoes_the_plain_release_of_a_lock(world: &mut World) {
    three_voters(world, Retention::default());
    let lock = client::key("lock");
    let take = ClientRequest::put_key("lock", 1, 10).over(None);
    let release = ClientRequest::delete(lock).in_bucket().over(take.hash());
    world.write_and_wait(0, ClientRequest::make_bucket());
    world.write_and_wait(0, take);
    world.run_for(2 * SECOND);
    world.slow_disk(0, 10_000);
    world.write(0, ClientRequest::delete(lock).in_bucket());
    world.write(1, release);
    world.run_for(SECOND / 4);
    world.crash(0, Unsynced::Keep(0));
    world.slow_disk(0, 1);
    world.start(0);
    world.run_for(20 * SECOND);
    world.require(
        !world.record(1, lock).is_live(),
        "a lock is stuck although its client has released it",
    );
}

fn a_read_comes_while_an_older_barrier_waits(world: &mut World) {
    three_voters(world, Retention::default());
    [Kind::Barrier, Kind::Log]
        .into_iter()
        .for_each(|kind| world.hold(2, kind));
    world.list(2, &STRONG[0], Duration::ZERO);
    world.run_for(SECOND / 100);
    put(world, 0, 0, 1);
    world.list(2, &STRONG[0], Duration::ZERO);
    world.release(2, Kind::Barrier);
    world.run_for(SECOND);
}

/// Host 2 knows only the first three voters. It asks host 1, which knows the two new ones but not
/// their write.
fn new_voters_write_without_half_of_the_old_ones(world: &mut World) {
    three_voters(world, Retention::default());
    world.hold(2, Kind::Log);
    (0..2).for_each(|_| _ = newcomer(world));
    world.wait_for(|world| {
        [0, 1, 3, 4]
            .into_iter()
            .all(|host| world.voters(host) == 5)
            .then_some(())
    });
    world.split([1, 2]);
    put(world, 0, 0, 1);
    world.get(2, STRONG[0].keys[0], Some(STRONG[0].name));
    world.run_for(SECOND / 2);
    world.release(2, Kind::Log);
    world.run_for(10 * SECOND);
}

/// Host 1 is put back to before a write, and has not yet asked the others what they have seen of
/// it.
fn a_voter_has_forgotten_its_vote(world: &mut World) {
    three_voters(world, Retention::default());
    world.back_up(1);
    let cut = world.split([2]);
    put(world, 0, 0, 1);
    world.crash(1, Unsynced::KeepAll);
    world.put_back(1, Again::Unawares);
    world.split([0]);
    world.mend(cut);
    world.hold(1, Kind::Log);
    world.start(1);
    world.list_and_wait(2, &STRONG[0]);
}

fn gossip_brings_the_later_of_two_writes(world: &mut World) {
    three_voters(world, Retention::default());
    world.list(2, &STRONG[0], SECOND);
    world.run_for(SECOND / 10);
    world.hold(2, Kind::Log);
    world.deafen(2);
    (0..2).for_each(|key| put(world, 0, key, key as u64));
    world.ask(0, Command::MakeVisible(STRONG[0].keys[1]));
    world.run_for(2 * SECOND);
}

fn a_disk_fills_during_a_catch_up(world: &mut World) {
    three_voters(world, BRIEF);
    world.deafen(2);
    world.hold(2, Kind::Records);
    miss_a_write(world, 0);
    world.fill(2, true);
    world.release(2, Kind::Records);
    world.run_for(SECOND);
    world.fill(2, false);
    world.run_for(5 * SECOND);
}

fn the_log_is_cut_again_during_a_catch_up(world: &mut World) {
    three_voters(world, BRIEF);
    world.deafen(2);
    world.hold(2, Kind::Records);
    (0..2).for_each(|key| miss_a_write(world, key));
    world.release(2, Kind::Records);
    world.run_for(5 * SECOND);
}

fn a_record_is_damaged(world: &mut World) {
    three_voters(world, Retention::default());
    put(world, 0, 0, 1);
    world.run_for(SECOND);
    world.damage(2, STRONG[0].keys[0]);
    world.start(2);
    world.list_and_wait(2, &STRONG[0]);
}

/// Both sides write one key, the old one later. After they have met, a node of the old side writes
/// it again.
fn the_old_majority_outlives_a_recovery(world: &mut World) {
    three_voters(world, Retention::default());
    let cut = world.split([2]);
    world.run_for(10 * SECOND);
    world.recover(2);
    world.run_for(5 * SECOND);
    put(world, 2, 0, 1);
    put(world, 0, 0, 2);
    world.mend(cut);
    world.run_for(40 * SECOND);
    put(world, 0, 0, 3);
    world.list_and_wait(1, &STRONG[0]);
}

/// The leader has accepted a delete alone, and the others have decided that slot otherwise.
fn a_survivor_holds_a_batch_that_has_lost(world: &mut World) {
    three_voters(world, Retention::default());
    put(world, 0, 0, 1);
    world.run_for(SECOND);
    let cut = world.split([0]);
    world.write(0, STRONG[0].delete(0));
    world.write_and_wait(1, STRONG[0].delete(1));
    world.hold(0, Kind::Log);
    world.hold(1, Kind::Submit);
    world.mend(cut);
    world.lose_disk(2);
    world.run_for(2 * SECOND);
    world.recover(1);
    world.run_for(10 * SECOND);
}
