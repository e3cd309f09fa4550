//! The traps for uploads in parts.

use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Command};

use super::{SECOND, three_voters};
use crate::client::{ClientRequest, KEYS, STRONG, key};
use crate::world::World;

/// Writes two parts at host 0, and gives all hosts time to fetch them. They differ for every
/// `seed`.
fn two_parts(world: &mut World, upload: UploadId, target: BlobId, seed: u64) -> [ClientRequest; 2] {
    let parts = [1, 2].map(|number| {
        ClientRequest::put(None, seed + u64::from(number), 1000).into_part(upload, number, target)
    });
    for part in &parts {
        write(world, part.clone());
    }
    parts
}

fn write(world: &mut World, wish: ClientRequest) {
    world.write_in_upload(0, wish);
    world.run_for(SECOND);
}

/// Shows all hosts what has become of a part.
fn show(world: &mut World, part: &ClientRequest) {
    world.run_for(SECOND);
    part.write
        .blob
        .and_then(|blob| world.ask(0, Command::MakeVisible(blob)));
    world.run_for(3 * SECOND);
}

fn loose_file() -> (BlobId, ClientRequest) {
    let blob = BlobId::random(OwnerId::FOUNDER, [1; 16]);
    (blob, ClientRequest::put(Some(blob), 0, 0))
}

/// Begins an ordered multipart upload with two parts, and returns it with the write that would
/// complete it.
pub fn ready_to_complete(world: &mut World) -> (UploadId, ClientRequest) {
    three_voters(world, Retention::default());
    let upload = world.new_upload(0, true);
    write(world, ClientRequest::begin(upload));
    let parts = two_parts(world, upload, STRONG[0].keys[0], 10);
    let completion = STRONG[0].put(0, 0).joining(&parts).completing(upload);
    (upload, completion)
}

pub(super) fn an_upload_is_completed(world: &mut World) {
    let (_, completion) = ready_to_complete(world);
    world.write_and_wait(1, completion);
}

/// Begins a plain multipart upload with two parts at host 0, for the first key of the eventual
/// bucket. Returns it with the write that would complete it.
pub fn ready_to_complete_plain(world: &mut World) -> (UploadId, ClientRequest) {
    three_voters(world, Retention::default());
    write(world, ClientRequest::make_bucket());
    let upload = world.new_upload(0, false);
    write(world, ClientRequest::begin(upload));
    let parts = two_parts(world, upload, key(KEYS[0]), 10);
    let file = ClientRequest::put_key(KEYS[0], 0, 0);
    (upload, file.joining(&parts).completing(upload))
}

pub(super) fn a_plain_upload_is_completed(world: &mut World) {
    let (_, completion) = ready_to_complete_plain(world);
    write(world, completion);
}

/// Begins a plain multipart upload with two parts at host 1, for the first key of the eventual
/// bucket, and writes their blocks again as ordered parts. Returns the upload with the conditional
/// write that would complete it. The world must already have its voters.
pub fn ready_to_complete_conditionally(world: &mut World) -> (UploadId, ClientRequest) {
    write(world, ClientRequest::make_bucket());
    let upload = world.new_upload(1, false);
    let staging = world.new_upload(1, true);
    world.write_and_wait(1, ClientRequest::begin(upload));

    let target = key(KEYS[0]);
    let mut ordered_parts = Vec::new();
    for number in [1, 2] {
        let bytes = ClientRequest::put(None, 10 + u64::from(number), 1000);
        world.write_in_upload(1, bytes.clone().into_part(upload, number, target));
        world.run_for(SECOND);
        let part = bytes.into_part(staging, number, target);
        world.write_and_wait(1, part.clone());
        ordered_parts.push(part);
    }
    world.run_for(SECOND);

    let file = ClientRequest::put_key(KEYS[0], 0, 0).conditional();
    (upload, file.joining(&ordered_parts).completing(upload))
}

pub(super) fn the_second_part_is_replaced_during_a_completion(world: &mut World) {
    let (upload, completion) = ready_to_complete(world);
    write(
        world,
        ClientRequest::put(None, 20, 1000).into_part(upload, 2, STRONG[0].keys[0]),
    );
    world.write_and_wait(1, completion);
}

/// The parts are still there when the completion is judged.
pub(super) fn an_abort_overtakes_a_completion(world: &mut World) {
    let (upload, completion) = ready_to_complete(world);
    write(
        world,
        ClientRequest::delete(upload.record(OwnerId::FOUNDER)),
    );
    world.write_and_wait(1, completion);
}

/// Host 2 has the parts of a plain file, and hears of their removal before it hears of the file.
pub(super) fn gossip_brings_the_end_of_a_part_first(world: &mut World) {
    three_voters(world, Retention::default());
    let upload = world.new_upload(0, false);
    let (target, file) = loose_file();
    let parts = two_parts(world, upload, target, 10);
    world.deafen(2);
    write(world, file.joining(&parts));
    world.remove_parts(0, upload);
    show(world, &parts[0]);
}

/// A part was staged from smaller ones, which are all that host 2 has. It hears of both removals,
/// but not of the file.
pub(super) fn gossip_brings_the_ends_of_two_parts_first(world: &mut World) {
    three_voters(world, Retention::default());
    let upload = world.new_upload(0, false);
    let staging = world.new_upload(0, false);
    let (target, file) = loose_file();
    let staged = two_parts(world, staging, upload.part(OwnerId::FOUNDER, 1), 10);
    world.deafen(2);
    let part = ClientRequest::put(None, 0, 0)
        .into_part(upload, 1, target)
        .joining(&staged);
    write(world, part.clone());
    world.remove_parts(0, staging);
    write(world, file.joining(std::slice::from_ref(&part)));
    world.remove_parts(0, upload);
    show(world, &part);
    show(world, &staged[0]);
}
