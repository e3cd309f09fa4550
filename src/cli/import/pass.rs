//! One pass over the objects of a bucket.
//!
//! The latest version of a key is copied first, and the earlier ones are inserted below it. If the
//! latest version cannot be copied, the key shows nothing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use awc::http::StatusCode;
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use gossip_cdn_model::object::import::{Imported, Insertion};
use gossip_cdn_model::object::version_id::ObjectVersionId;
use gossip_cdn_model::object::{Acl, check_place};
use gossip_cdn_schema::buckets::import::ComparedVersion;

use super::Import;
use super::copy::Copier;
use super::listing::{self, KeyVersions};
use super::steps::{Step, is_placeholder, placeholder_id, plan};
use crate::remote::S3Error;

/// What a pass does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Does what the last pass does to a target that stores nothing, and predicts the comparison.
    DryRun,
    /// Copies what the listings show to be different, and ends early if the user asks for the last
    /// pass.
    Follow,
    /// Also reads all tags and locks again, and reports what it cannot copy.
    Last,
    /// Reports the differences that are left.
    Compare,
}

/// What the passes have found out about a bucket.
#[derive(Default)]
pub(super) struct Findings {
    /// The keys with a failure that was reported, each with its latest version at the source. They
    /// are tried again when that changes, and in the last pass.
    pub(super) failed_keys: RefCell<BTreeMap<String, Option<Imported>>>,
    /// Descriptions of what some of the copies lack.
    pub(super) losses: RefCell<BTreeSet<&'static str>>,
    /// Whether running the import again could copy more.
    pub(super) is_unfinished: Cell<bool>,
    /// Whether the comparison has found a difference.
    has_differences: Cell<bool>,
    /// Whether the settings have to be merged again after the comparison.
    pub(super) awaits_comparison: Cell<bool>,
}

impl Findings {
    /// Returns whether all copies are known to match the source.
    pub(super) fn are_copies_current(&self) -> bool {
        self.failed_keys.borrow().is_empty()
            && !self.is_unfinished.get()
            && !self.has_differences.get()
    }
}

/// What a pass has seen and done, or would do.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) listed: usize,
    pub(super) copied: usize,
    pub(super) bytes: u64,
    pub(super) changed: usize,
}

/// How a step has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Done,
    /// One of the servers refuses this version. The other versions may still be copied.
    Refused,
    /// The failed write may still take effect, so the place of the next version is not known.
    Uncertain,
    /// The rest of the key is left to the next pass.
    Postponed,
}

/// The state in which copying has left a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyState {
    /// The latest version of the source is in place, or the source has no version.
    Current,
    /// The latest version could not be copied, so the key shows nothing.
    Hidden,
    /// Copying has stopped early. This pass must not change the key any further.
    Interrupted,
}

/// One pass over the objects of one bucket.
pub(super) struct Pass<'a> {
    pub(super) import: &'a Import<'a>,
    pub(super) copier: Copier<'a>,
    pub(super) mode: Mode,
    pub(super) findings: &'a Findings,
    pub(super) counts: &'a RefCell<Counts>,
}

impl Pass<'_> {
    /// Visits each key that either server lists, several keys at a time. Fails if a listing fails,
    /// or if a server cannot be reached.
    pub(super) async fn run(&self) -> Result<(), S3Error> {
        let Copier { source, target, .. } = self.copier;
        let all_keys = listing::join(
            async |cursor| source.page(cursor).await,
            async |cursor| target.page(cursor).await,
        );
        let visits = all_keys
            .take_while(|_| future::ready(!self.is_cancelled()))
            .try_for_each_concurrent(self.import.transfers, async |versions| {
                self.visit_key(&versions).await
            });
        Box::pin(visits).await
    }

    /// Returns whether this pass should end early, because the user has asked for the last pass.
    fn is_cancelled(&self) -> bool {
        self.mode == Mode::Follow && self.import.is_ending.get()
    }

    /// Makes the versions of one object key match the source, or reports why they do not. A
    /// comparing pass only reports the differences.
    async fn visit_key(&self, versions: &KeyVersions) -> Result<(), S3Error> {
        let key = &versions.key;
        self.counts.borrow_mut().listed += versions.at_source.len();

        let steps = plan(versions);
        let has_work = steps.iter().any(|step| self.should_perform(step));
        if !has_work || self.has_failed_before(versions) {
            return Ok(());
        }

        let is_changed_by_client = versions
            .at_target
            .last()
            .is_some_and(|latest| latest.is_by_client);
        if let Err(invalid_key) = check_place(self.copier.source.name, key) {
            let error = S3Error {
                status: Some(StatusCode::BAD_REQUEST),
                text: invalid_key.to_string(),
            };
            self.on_error(key, &error);
        } else if is_changed_by_client {
            // What a client has written stays. Report that only if the listings prove a difference.
            if steps.iter().any(Step::is_certain) {
                self.on_client_change(key);
            }
        } else if self.mode == Mode::Compare {
            self.report_differences(versions, &steps);
        } else {
            Box::pin(self.perform_steps(versions, &steps)).await?;
        }

        // If the calls above have marked the key as failed, record the source's latest version.
        // Later passes skip the key until that changes.
        if let Some(failed_version) = self.findings.failed_keys.borrow_mut().get_mut(key) {
            *failed_version = latest_at_source(versions);
        }
        Ok(())
    }

    /// Returns whether this pass performs `step`. Only the last pass reads the tags and locks that
    /// the listing does not include.
    fn should_perform(&self, step: &Step<'_>) -> bool {
        step.is_certain() || (self.mode == Mode::Last && matches!(step, Step::Annotate { .. }))
    }

    /// Returns whether the key has already failed with the source's present latest version.
    fn has_failed_before(&self, versions: &KeyVersions) -> bool {
        let failed_keys = self.findings.failed_keys.borrow();
        failed_keys.get(&versions.key) == Some(&latest_at_source(versions))
    }

    /// Reports each step that a key still needs as a difference between the servers.
    fn report_differences(&self, versions: &KeyVersions, steps: &[Step<'_>]) {
        for step in steps.iter().filter(|step| step.is_certain()) {
            // MinIO can list a delete marker with the id `null` with a new date each time, so
            // ignore that difference.
            if let Step::Add(original) = step
                && is_null_marker(original)
                && versions.at_target.iter().any(is_null_marker)
            {
                continue;
            }

            // A surplus copy does not keep the import from ending, but any other difference does.
            // That includes a surplus placeholder (the delete marker for a version that could not
            // be copied): lifecycle rules would take the live version below it for an old one.
            let is_surplus_copy = matches!(step, Step::Remove(copy) if !is_placeholder(copy));
            if !is_surplus_copy {
                self.findings.is_unfinished.set(true);
            }
            self.findings.has_differences.set(true);
            self.import
                .report_loss(&self.path(&versions.key), &step.difference());
        }
    }

    /// Performs the steps that make one object key match the source: first the copies, then the
    /// removals. Changes nothing if the source's listing turns out to lack the key's latest
    /// version, because the steps were planned from that listing.
    async fn perform_steps(
        &self,
        versions: &KeyVersions,
        steps: &[Step<'_>],
    ) -> Result<(), S3Error> {
        if self.listing_misses_latest(versions).await? {
            return Ok(());
        }
        let state = Box::pin(self.copy_versions(versions, steps)).await?;
        if state == KeyState::Interrupted {
            return Ok(());
        }
        Box::pin(self.remove_versions(versions, steps, state)).await
    }

    /// Copies the versions of one object key, the newest first, so that each can be inserted below
    /// the previous one. Returns the state in which that leaves the key.
    ///
    /// `steps` begins with one step for each version at the source, in that order. The removals
    /// that follow them are not performed here.
    async fn copy_versions(
        &self,
        versions: &KeyVersions,
        steps: &[Step<'_>],
    ) -> Result<KeyState, S3Error> {
        let key = &versions.key;
        let mut state = KeyState::Current;
        // Where to insert the next version; `None` while that is the latest version.
        let mut insertion: Option<Insertion> = None;

        for (step, original) in steps.iter().zip(versions.at_source.iter().rev()) {
            let progress = self.attempt(key, *step, insertion).await?;
            match (step, progress) {
                // The version is in its place, even if its tags or locks were refused.
                (_, Progress::Done) | (Step::Annotate { .. }, Progress::Refused) => {
                    insertion = Some(insertion_below(original.identity.id));
                }
                // The version is missing. Leave a gap for it, or hide the key if it is the latest.
                (Step::Add(_), Progress::Refused | Progress::Uncertain) => {
                    if let Some(insertion) = &mut insertion {
                        insertion.skipped += 1;
                    } else if let Err(error) = Box::pin(self.hide(versions, original)).await {
                        self.on_error(key, &error);
                        return Ok(KeyState::Interrupted);
                    } else {
                        insertion = Some(insertion_below(placeholder_id()));
                        state = KeyState::Hidden;
                    }
                    // The failed write may still take effect, so the place of the next version is
                    // unknown.
                    if progress == Progress::Uncertain {
                        return Ok(KeyState::Interrupted);
                    }
                }
                // The step was postponed, or has failed for an existing copy. Leave the rest of the
                // key to a later pass.
                _ => return Ok(KeyState::Interrupted),
            }
        }
        Ok(state)
    }

    /// Removes the copies that the source no longer lists, the oldest first. `state` is the result
    /// of copying the key's other versions.
    ///
    /// A placeholder, the delete marker that hides a key whose latest version could not be copied,
    /// is removed once the key is no longer hidden. Other versions are removed only with
    /// `--follow`.
    async fn remove_versions(
        &self,
        versions: &KeyVersions,
        steps: &[Step<'_>],
        state: KeyState,
    ) -> Result<(), S3Error> {
        let has_new_latest = matches!(steps.first(), Some(Step::Add(_)));
        let mut has_leftovers = false;
        for step in steps {
            let Step::Remove(copy) = *step else {
                continue;
            };
            let may_remove = if is_placeholder(copy) {
                state != KeyState::Hidden
            } else {
                // A listing can miss a version, so ask the source for the version itself.
                self.import.follows && self.is_gone_from_source(copy).await?
            };
            // If an older copy could not be removed, keep the latest one too. Otherwise that
            // leftover could become the current version.
            let is_latest = !has_new_latest && versions.at_target.last() == Some(copy);
            if !may_remove || (is_latest && has_leftovers) {
                has_leftovers = true;
                // A real run reports leftovers in its final comparison. A dry run has none, so it
                // reports them here.
                if self.mode == Mode::DryRun && !is_placeholder(copy) {
                    self.report_differences(versions, &[*step]);
                }
                continue;
            }

            if self.attempt(&versions.key, *step, None).await? != Progress::Done {
                has_leftovers = true;
            }
        }
        Ok(())
    }

    /// Returns whether the source's listing wrongly omits the version that is the latest at the
    /// target. That is so if the listing has neither that version nor a newer one, but a direct
    /// request shows that the source still has it.
    async fn listing_misses_latest(&self, versions: &KeyVersions) -> Result<bool, S3Error> {
        let Some(latest_copy) = versions.at_target.last() else {
            return Ok(false);
        };
        let Some(latest_listed) = versions.at_source.last() else {
            return Ok(false);
        };

        let Imported { id, date } = latest_copy.identity;
        let is_listed = versions
            .at_source
            .iter()
            .any(|version| version.identity.id == id);
        let is_superseded = date < latest_listed.identity.date;
        // A placeholder is a delete marker that the import has made up, so no listing has it.
        if is_placeholder(latest_copy) || is_listed || is_superseded {
            return Ok(false);
        }
        Ok(!self.is_gone_from_source(latest_copy).await?)
    }

    /// Makes an object key appear deleted at the target, because `latest`, its latest version at
    /// the source, cannot be copied. Otherwise readers would get an outdated version.
    ///
    /// If necessary, adds a placeholder: a delete marker with a fixed id, as the newest version.
    async fn hide(&self, versions: &KeyVersions, latest: &ComparedVersion) -> Result<(), S3Error> {
        let Copier { source, target, .. } = self.copier;
        match versions.at_target.last() {
            // There is no version to hide, and no older version to copy.
            None if versions.at_source.len() == 1 => return Ok(()),
            // The key is hidden already.
            Some(top) if is_placeholder(top) => return Ok(()),
            // Without versioning, the source has overwritten the old bytes, so remove their copy.
            Some(top) if !source.has_versions && versions.at_target.len() == 1 => {
                if top.etag != latest.etag {
                    target.remove(top).await?;
                }
                return Ok(());
            }
            // In all other cases, the key needs a placeholder.
            Some(_) | None => {}
        }

        // All placeholders have the same id, so an older one must go first.
        if let Some(old_placeholder) = versions.at_target.iter().find(|copy| is_placeholder(copy)) {
            target.remove(old_placeholder).await?;
        }
        let placeholder = ComparedVersion {
            identity: Imported {
                id: placeholder_id(),
                date: latest.identity.date,
            },
            etag: None,
            ..latest.clone()
        };
        self.copy(&placeholder, None).await
    }

    /// Performs and counts a step, if this pass needs it. An error of the step is reported, and is
    /// returned as a [`Progress`]. Fails only if a server is down.
    async fn attempt(
        &self,
        key: &str,
        step: Step<'_>,
        insertion: Option<Insertion>,
    ) -> Result<Progress, S3Error> {
        if !self.should_perform(&step) {
            return Ok(Progress::Done);
        }

        match Box::pin(self.perform(step, insertion)).await {
            Ok(has_changed) => {
                if has_changed {
                    self.count(step);
                }
                Ok(Progress::Done)
            }
            Err(error) => Box::pin(self.on_failed_step(key, step, insertion, &error)).await,
        }
    }

    /// Reports the error of a step, and decides how to go on with its object key. Fails if a server
    /// is down. `insertion` is `None` for the latest version of the key, and for a removal.
    async fn on_failed_step(
        &self,
        key: &str,
        step: Step<'_>,
        insertion: Option<Insertion>,
        error: &S3Error,
    ) -> Result<Progress, S3Error> {
        let is_last_pass = self.mode != Mode::Follow;

        // The version was deleted (404), is a delete marker now (405), or was overwritten (412)
        // since the source listed it. The next pass will see that, if there is one.
        if error.has_any_status(&[404, 405, 412]) && self.is_outdated(step).await? {
            return Ok(if is_last_pass {
                Progress::Refused
            } else {
                Progress::Postponed
            });
        }

        // If the response to a write was lost, its retry gets 412, because the target has that
        // version id already. Count the step as done. If the version counted as missing, the
        // earlier ones would be copied on top of it.
        if error.has_any_status(&[412]) && self.has_arrived(step).await? {
            self.count(step);
            return Ok(Progress::Done);
        }

        // Any other 412 comes from the target too, which refuses to overwrite what one of its
        // own clients has written.
        if error.has_any_status(&[412]) {
            self.on_client_change(key);
            return Ok(if insertion.is_some() {
                Progress::Refused
            } else {
                Progress::Postponed
            });
        }

        if error.is_transient() {
            // Probe both servers. If either is down, end the pass, as all other keys would fail
            // too.
            self.copier.target.page(&[]).await?;
            self.copier.source.setting("versioning").await?;
            self.on_error(key, error);
            return Ok(if is_last_pass {
                Progress::Uncertain
            } else {
                Progress::Postponed
            });
        }

        self.on_error(key, error);
        Ok(Progress::Refused)
    }

    /// Performs a step, and returns whether that has changed anything.
    async fn perform(&self, step: Step<'_>, insertion: Option<Insertion>) -> Result<bool, S3Error> {
        let target = self.copier.target;
        match step {
            Step::Keep(_) => return Ok(false),
            Step::Add(original) => self.copy(original, insertion).await?,
            Step::Reorder { original, copy } => {
                target.remove(copy).await?;
                self.copy(original, insertion).await?;
            }
            Step::Annotate { original, copy } => {
                return Box::pin(self.annotate(original, copy)).await;
            }
            Step::Remove(copy) => target.remove(copy).await?,
        }
        Ok(true)
    }

    /// Gives `copy` the tags and locks of `original`, and makes it private if the source has
    /// restricted the original. Returns whether anything has changed.
    async fn annotate(
        &self,
        original: &ComparedVersion,
        copy: &ComparedVersion,
    ) -> Result<bool, S3Error> {
        let Copier { source, target, .. } = self.copier;
        let becomes_private = self.has_stricter_acl_at_source(copy).await?;
        if becomes_private {
            target.make_private(copy).await?;
        }

        let annotations = match &original.annotations {
            Some(annotations) => annotations.clone(),
            None => {
                let head = source.head(original, None).await?;
                source.annotations(original, &head).await?
            }
        };
        target.annotate(copy, &annotations).await?;
        Ok(becomes_private || copy.annotations != Some(annotations))
    }

    /// Returns whether the source's version of `copy` now has a stricter ACL than the copy has.
    async fn has_stricter_acl_at_source(&self, copy: &ComparedVersion) -> Result<bool, S3Error> {
        let source = self.copier.source;
        Ok(match copy.acl {
            Some(Acl::PublicRead) => source.acl(copy).await? != Some(Acl::PublicRead),
            Some(Acl::Private) => false,
            // The copy has no ACL, and follows its bucket's policy. A private ACL is stricter only
            // if the source is a Gossip CDN node too, because only there it overrides that policy.
            None => source.is_node && source.acl(copy).await? == Some(Acl::Private),
        })
    }

    /// Copies `version`, and remembers what the copy lacks for the final report.
    async fn copy(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
    ) -> Result<(), S3Error> {
        let losses = Box::pin(self.copier.copy(version, insertion)).await?;
        self.findings.losses.borrow_mut().extend(losses);
        Ok(())
    }

    /// Returns whether the target has the version that `step` copies. Returns false for a step that
    /// copies no version.
    async fn has_arrived(&self, step: Step<'_>) -> Result<bool, S3Error> {
        match step {
            Step::Add(original) | Step::Reorder { original, .. } => {
                // The id `null` proves nothing, because another version may have it.
                let has_own_id = original.identity.id != ObjectVersionId::Null;
                Ok(has_own_id && self.copier.target.has_version(original).await?)
            }
            Step::Keep(_) | Step::Annotate { .. } | Step::Remove(_) => Ok(false),
        }
    }

    /// Returns whether `step` needs a version that the source no longer has.
    async fn is_outdated(&self, step: Step<'_>) -> Result<bool, S3Error> {
        match step {
            Step::Add(original)
            | Step::Reorder { original, .. }
            | Step::Annotate { original, .. } => self.is_gone_from_source(original).await,
            Step::Keep(_) | Step::Remove(_) => Ok(false),
        }
    }

    /// Asks the source for `version`, and returns whether it has been deleted (404) or replaced
    /// (412) there. Any other permanent error counts as "still there".
    async fn is_gone_from_source(&self, version: &ComparedVersion) -> Result<bool, S3Error> {
        let is_delete_marker = version.etag.is_none();
        match self.copier.source.head(version, None).await {
            Ok(_) => Ok(false),
            Err(error) if error.is_transient() => Err(error),
            // The source answers 405 for a delete marker. If `version` is an object, that marker
            // has replaced it.
            Err(error) if error.has_any_status(&[405]) => Ok(!is_delete_marker),
            Err(error) => Ok(error.has_any_status(&[404, 412])),
        }
    }

    /// Adds a completed step to the counts of the pass, and updates the progress bar.
    fn count(&self, step: Step<'_>) {
        let mut counts = self.counts.borrow_mut();
        if let Step::Add(version) = step {
            counts.copied += 1;
            counts.bytes += version.size;
        } else {
            counts.changed += 1;
        }
        self.copier.bar.set_message(format!(
            "{} versions, in {}",
            counts.copied, self.copier.source.name
        ));
    }

    /// Gives up on a key that a client of this network has changed. Reports that once, and not
    /// while following the source.
    fn on_client_change(&self, key: &str) {
        let is_first_failure = self.mark_failed(key);
        if is_first_failure && self.mode != Mode::Follow {
            self.import.report_loss(
                &self.path(key),
                "it was changed or deleted here, and stays so",
            );
        }
    }

    /// Reports an error of the object key `key`, and marks the key as failed, so that later passes
    /// skip it. With `--follow`, a pass before the last one only warns, and does not mark the key
    /// after a transient error.
    fn on_error(&self, key: &str, error: &S3Error) {
        if self.mode == Mode::Follow {
            if !error.is_transient() {
                self.mark_failed(key);
            }
            self.import.warn_once(&self.path(key), &error.text);
            return;
        }

        self.mark_failed(key);
        // Running the import again would not help with an invalid or unsupported request.
        let is_permanent = error.has_any_status(&[400, 501]);
        if !is_permanent {
            self.findings.is_unfinished.set(true);
        }
        self.import.report_loss(&self.path(key), &error.text);
    }

    /// Adds `key` to the failed keys, and returns whether it was not among them yet.
    /// [`Self::visit_key`] fills in the version that has failed.
    fn mark_failed(&self, key: &str) -> bool {
        let mut failed_keys = self.findings.failed_keys.borrow_mut();
        failed_keys.insert(key.to_owned(), None).is_none()
    }

    fn path(&self, key: &str) -> String {
        format!("{}/{key}", self.copier.source.name)
    }
}

fn latest_at_source(versions: &KeyVersions) -> Option<Imported> {
    versions.at_source.last().map(|version| version.identity)
}

/// Returns whether `version` is a delete marker with the id `null`.
fn is_null_marker(version: &ComparedVersion) -> bool {
    version.etag.is_none() && version.identity.id == ObjectVersionId::Null
}

/// Returns the place directly below the version `id`.
fn insertion_below(id: ObjectVersionId) -> Insertion {
    Insertion {
        below: id,
        skipped: 0,
    }
}
