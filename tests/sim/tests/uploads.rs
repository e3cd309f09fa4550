//! Tests files of several blocks: ordered and plain uploads in parts, copies and restores.

use std::assert_matches;
use std::time::Duration;

use gossip_cdn_protocol::io::WriteError;
use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Command, Reply};
use gossip_cdn_sim::report::{Coverage, summary, swarm};
use gossip_cdn_sim::traps::three_voters;
use gossip_cdn_sim::traps::uploads::{
    ready_to_complete, ready_to_complete_conditionally, ready_to_complete_plain,
};
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, KEYS, STRONG, Settings, World};

const SECOND: Duration = Duration::from_secs(1);

#[cfg_attr(feature = "long", test)]
fn seeds_pass_and_take_blocks_over_in_every_way() {
    let outcomes = swarm(1, 100, &Settings::of_uploads(), 2);
    let text = summary(&outcomes, "again");
    assert!(
        outcomes.iter().all(|outcome| outcome.failure.is_none()),
        "{text}"
    );
    let total = |count: fn(&Coverage) -> u64| {
        outcomes
            .iter()
            .map(|outcome| count(&outcome.coverage))
            .sum::<u64>()
    };
    assert!(
        total(|seen| seen.completions) > 30 && total(|seen| seen.plain_take_overs) > 200,
        "{text}"
    );
    assert!(
        total(|seen| seen.copies) > 30
            && total(|seen| seen.sources_gone) > 10
            && total(|seen| seen.sweeps) > 10,
        "{text}"
    );
    assert!(
        total(|seen| seen.chains) > 10
            && total(|seen| seen.restores) > 0
            && total(|seen| seen.recoveries) > 0,
        "{text}"
    );
    assert!(
        outcomes.iter().any(|outcome| outcome.handed_off > 0),
        "{text}"
    );
}

/// The consistency of the write that completes an upload.
#[derive(Debug, Clone, Copy)]
enum Consistency {
    Strong,
    Eventual,
    /// The bucket is eventual, but the write has a precondition, so the log orders it.
    Conditional,
}

impl Consistency {
    const ALL: [Self; 3] = [Self::Strong, Self::Eventual, Self::Conditional];

    /// Returns the host that completes the upload. Host 0 leads.
    fn completing_host(self) -> usize {
        match self {
            Self::Strong | Self::Conditional => 1,
            Self::Eventual => 0,
        }
    }

    /// Returns the host that is asked to complete the upload again.
    fn repeating_host(self) -> usize {
        match self {
            Self::Strong => 2,
            // Only the host where a plain upload began can complete it.
            Self::Eventual | Self::Conditional => self.completing_host(),
        }
    }

    /// Begins an upload, and returns it with the write that completes it.
    fn begin(self, world: &mut World) -> (UploadId, ClientRequest) {
        match self {
            Self::Strong => ready_to_complete(world),
            Self::Eventual => {
                // The answer waits for all hosts, so that crashes also interrupt the gossip.
                let (upload, completion) = ready_to_complete_plain(world);
                (upload, completion.copies(3, SECOND))
            }
            Self::Conditional => {
                three_voters(world, Retention::default());
                ready_to_complete_conditionally(world)
            }
        }
    }

    /// Returns another write of the upload's key.
    fn overwrite(self) -> ClientRequest {
        match self {
            Self::Strong => STRONG[0].put(0, 30),
            Self::Eventual => ClientRequest::put_key(KEYS[0], 30, 1000),
            Self::Conditional => Self::Eventual.overwrite().conditional(),
        }
    }
}

/// Completes an upload. The victim crashes after so many events, or when the client has its answer.
/// Returns whether the client had it.
fn crash_during_completion(
    bucket: Consistency,
    victim: usize,
    events: usize,
    unsynced: Unsynced,
) -> bool {
    let mut world = World::calm(1, false);
    let (upload, completion) = bucket.begin(&mut world);
    let call = world
        .write(bucket.completing_host(), completion.clone())
        .expect("the host runs");
    let is_acknowledged = (0..events).any(|_| {
        world.step();
        matches!(world.reply(call), Some(Reply::Write(Ok(_))))
    });
    world.crash(victim, unsynced);
    world.run_for(SECOND);
    world.start(victim);
    world.run_for(15 * SECOND);
    let case = format!("{bucket:?}: n{victim} crashed after {events} events, {unsynced:?}");

    // This write replaces the object, if there is one. It also decides a slot that was left open.
    let Some(Ok(overwrite)) = world.write_and_wait(2, bucket.overwrite()) else {
        panic!("{case}: the key cannot be written");
    };
    let was_completed = overwrite.replaced;
    assert!(was_completed || !is_acknowledged, "{case}");
    world.run_for(2 * SECOND);
    for host in 0..3 {
        let record = world.record(host, upload.record(OwnerId::FOUNDER));
        assert_eq!(record.is_live(), !was_completed, "{case}: n{host}");
    }
    let again = world.write_and_wait(bucket.repeating_host(), completion);
    let refusal = was_completed.then_some(WriteError::Rejected(Rejection::SourceGone));
    assert_eq!(again.map(Result::err), Some(refusal), "{case}");
    assert_eq!(world.failure(), None, "{case}");
    is_acknowledged
}

#[test]
fn a_completed_upload_stays_closed_after_a_crash_and_an_overwrite() {
    for bucket in Consistency::ALL {
        let victim = bucket.completing_host();
        assert!(crash_during_completion(
            bucket,
            victim,
            10_000,
            Unsynced::Keep(0)
        ));
    }
}

#[cfg_attr(feature = "long", test)]
fn a_crash_at_any_event_of_a_completion_leaves_either_the_object_or_the_upload() {
    for bucket in Consistency::ALL {
        for victim in 0..3 {
            for unsynced in [Unsynced::Keep(0), Unsynced::KeepAll] {
                let events = (0..10_000)
                    .find(|events| crash_during_completion(bucket, victim, *events, unsynced));
                assert!(events > Some(3), "the answer came after {events:?} events");
            }
        }
    }
}

#[test]
fn the_log_closes_a_plain_upload_that_its_leader_has_not_heard_of() {
    let mut world = World::calm(1, false);
    three_voters(&mut world, Retention::default());
    world.deafen(0);
    let (upload, completion) = ready_to_complete_conditionally(&mut world);
    let record = upload.record(OwnerId::FOUNDER);
    assert!(world.record(0, record).winner().is_none());

    assert_matches!(world.write_and_wait(1, completion), Some(Ok(_)));
    world.run_for(2 * SECOND);
    for host in 0..3 {
        let record = world.record(host, record);
        assert!(record.versions().len() == 1 && !record.is_live(), "n{host}");
    }
    assert_eq!(world.failure(), None);
}

/// Host 1 never had the part, so it takes the tombstone without the file, and has nothing to sweep.
#[test]
fn a_part_whose_heir_was_lost_stays_until_its_holder_sweeps_it() {
    let mut world = World::calm(1, false);
    three_voters(&mut world, Retention::default());
    let upload = world.new_upload(0, false);
    let target = BlobId::random(OwnerId::FOUNDER, [1; 16]);
    let part = ClientRequest::put(None, 1, 1000).into_part(upload, 1, target);
    let blob = upload.part(OwnerId::FOUNDER, 1);
    world.deafen(1);
    world.write(0, part.clone());
    world.run_for(5 * SECOND);
    let cut = world.split([2]);
    world.write_and_wait(
        0,
        ClientRequest::put(Some(target), 0, 0).joining(std::slice::from_ref(&part)),
    );
    world.remove_parts(0, upload);
    world.run_for(SECOND / 10);
    world.ask(0, Command::MakeVisible(blob));
    world.run_for(SECOND);
    world.lose_disk(0);
    world.mend(cut);
    world.run_for(30 * SECOND);
    assert!(
        world
            .record(1, blob)
            .winner()
            .is_some_and(|winner| winner.heir.is_some())
            && world.holds_winner(2, blob)
    );
    world.remove_parts(2, upload);
    world.run_for(10 * SECOND);
    assert!(
        !world.has_block(2, part.hash().unwrap()) && world.record(2, blob).versions().len() == 2
    );
    assert_eq!(world.failure(), None);
}
