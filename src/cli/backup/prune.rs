//! Removes the generations that have expired, and then the objects that no generation names.
//!
//! 1. A generation displaces only those of its [series](super::generation::Series).
//! 2. The file of a generation is gone for good before any of its objects is removed.
//! 3. No object is removed while a generation or its list cannot be read, or while another run has
//!    a fresh lock.

use std::collections::BTreeSet;

use gossip_cdn_model::ContentHash;
use gossip_cdn_schema::plural::counted;

use super::generation::{GENERATIONS, Generation, Generations};
use super::locks::RunLock;
use super::place::Place;
use crate::error::CommandError;
use crate::screen::Screen;

/// The end of an error about a generation that cannot be read.
const NO_SPACE_FREED: &str =
    "the new generation is stored, but no space is freed until you delete that";

/// Removes the generations in the series of `new` that its retention rule does not keep. Then
/// removes the objects that no generation refers to. `lock` is `None` for a folder, which only one
/// run can open.
pub(super) async fn prune(
    screen: &Screen,
    place: &Place,
    new: &Generation,
    lock: Option<&RunLock<'_>>,
) -> Result<(), CommandError> {
    let mut generations = Generations::read(place).await?;
    generations.check_all_valid(NO_SPACE_FREED)?;
    let series = generations.summaries_of(&new.series());
    let others = generations.valid.len() - series.len();
    if others > 0 {
        screen.note(&format!(
            "this run leaves alone {} with another signer or scope; see `gossip-cdn backup ls`",
            counted(others, "generation")
        ));
    }

    let expired = new.summary.retention.expired(&series);
    for summary in &expired {
        place.remove(&summary.path()).await?;
        screen.note(&format!("removed {}, which no rule keeps", summary.path()));
    }
    place.sync(GENERATIONS)?;
    generations
        .valid
        .retain(|generation| !expired.contains(&generation.summary));

    // The objects are listed before the check for other runs, so that the list has nothing from a
    // run that begins after that check.
    let mut unreferenced = place.objects().await?;
    if let Some(lock) = lock {
        // The locks show the runs that are under way. A run that has ended since the generations
        // were read has no lock any more, and shows only by the generation that it has added.
        let is_only_run =
            lock.try_begin_pruning().await? && has_same_generations(place, &generations).await?;
        if !is_only_run {
            screen.note(
                "another run has used this place just now, so a later run will free the space",
            );
            return Ok(());
        }
    }
    for generation in &generations.valid {
        let Some(objects) = generation.objects(place).await? else {
            return Err(CommandError::Failed(format!(
                "the list of {} is missing or damaged; {NO_SPACE_FREED} file",
                generation.summary.path()
            )));
        };
        for hash in objects {
            unreferenced.remove(&hash);
        }
    }
    for hash in unreferenced {
        place.remove(&place.object_path(hash)).await?;
    }
    Ok(())
}

/// Returns whether the generations in `place` are still exactly the valid ones in `generations`.
async fn has_same_generations(
    place: &Place,
    generations: &Generations,
) -> Result<bool, CommandError> {
    let known = generations
        .valid
        .iter()
        .map(|generation| generation.summary.path());
    Ok(Generations::paths(place).await? == known.collect())
}

/// Fails if a generation needs an object which is missing or `damaged`.
pub(super) async fn check_intact(
    place: &Place,
    damaged: &BTreeSet<ContentHash>,
) -> Result<(), CommandError> {
    let generations = Generations::read(place).await?;
    let stored = place.objects().await?;
    let is_intact = |hash| stored.contains(&hash) && !damaged.contains(&hash);
    let mut spoiled = Vec::new();
    for generation in generations.valid {
        let objects = generation.objects(place).await?;
        let is_whole = objects.is_some_and(|objects| objects.into_iter().all(is_intact));
        if !is_whole {
            spoiled.push(generation.summary.path());
        }
    }
    if spoiled.is_empty() {
        return Ok(());
    }
    Err(CommandError::Failed(format!(
        "some generations remain damaged, and may not give back all their files: {}. Check the \
         backup's disk; delete these files to give them up",
        spoiled.join(", ")
    )))
}
