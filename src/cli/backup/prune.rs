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

const BLOCKED: &str = "the new generation is stored, but no space is freed until you delete that";

/// Applies the rule of the `new` generation to its series, and frees the space.
pub(super) async fn prune(
    screen: &Screen,
    place: &Place,
    new: &Generation,
    lock: Option<&RunLock<'_>>,
) -> Result<(), CommandError> {
    let mut generations = Generations::read(place).await?;
    generations.check(BLOCKED)?;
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

    let mut unnamed = place.objects().await?;
    // A run that has ended since the generations were read has no lock, but has added a generation.
    if let Some(lock) = lock
        && (!lock.begin_pruning().await? || !are_all(place, &generations).await?)
    {
        screen.note("another run has used this place just now, so a later run will free the space");
        return Ok(());
    }
    for generation in &generations.valid {
        let Some(objects) = generation.objects(place).await? else {
            return Err(CommandError::Failed(format!(
                "the list of {} is missing or damaged; {BLOCKED} file",
                generation.summary.path()
            )));
        };
        for hash in objects {
            unnamed.remove(&hash);
        }
    }
    for hash in unnamed {
        place.remove(&place.object_path(hash)).await?;
    }
    Ok(())
}

/// Returns whether the place has exactly these generations.
async fn are_all(place: &Place, generations: &Generations) -> Result<bool, CommandError> {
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
        if !objects.is_some_and(|objects| objects.into_iter().all(is_intact)) {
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
