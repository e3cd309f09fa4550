//! One pass over the objects of a bucket.
//!
//! The latest version of a key is copied first, and the earlier ones are inserted below it. If the
//! latest version cannot be copied, the key shows nothing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use awc::http::StatusCode;
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use gossip_cdn_model::object::archive::ObjectVersionId;
use gossip_cdn_model::object::import::{Imported, Insertion};
use gossip_cdn_model::object::{Acl, check_place};
use gossip_cdn_schema::buckets::import::ComparedVersion;

use super::Import;
use super::copy::Copier;
use super::listing::{self, KeyVersions};
use super::steps::{Step, placeholder_id, plan};
use crate::remote::S3Error;

/// What a pass does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Counts what it would copy.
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
    pub(super) failed: RefCell<BTreeMap<String, Option<Imported>>>,
    /// What some of the copies lack.
    pub(super) lacking: RefCell<BTreeSet<&'static str>>,
    /// Whether running the import again could copy more.
    pub(super) is_unfinished: Cell<bool>,
    /// Whether the comparison has found a difference.
    has_differences: Cell<bool>,
    /// Whether the settings have to be merged again after the comparison.
    pub(super) awaits_comparison: Cell<bool>,
}

impl Findings {
    /// Whether no pass has found a copy that differs from the source, or may.
    pub(super) fn are_copies_current(&self) -> bool {
        self.failed.borrow().is_empty() && !self.is_unfinished.get() && !self.has_differences.get()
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
    /// One of the servers refuses this version. The others may still be copied.
    Refused,
    /// Its write may still take effect, so the place of the next version is not known.
    Uncertain,
    /// The rest of the key is left to the next pass.
    Postponed,
}

pub(super) struct Pass<'a> {
    pub(super) import: &'a Import<'a>,
    pub(super) copier: Copier<'a>,
    pub(super) mode: Mode,
    pub(super) findings: &'a Findings,
    pub(super) counts: &'a RefCell<Counts>,
}

impl Pass<'_> {
    /// Fails if a listing fails, or if the node cannot be reached.
    pub(super) async fn run(&self) -> Result<(), S3Error> {
        let Copier { source, target, .. } = self.copier;
        let keys = listing::join(
            async |cursor| source.page(cursor).await,
            async |cursor| target.page(cursor).await,
        );
        let keys = keys.take_while(|_| {
            future::ready(self.mode != Mode::Follow || !self.import.is_ending.get())
        });
        Box::pin(
            keys.try_for_each_concurrent(self.import.transfers, async |versions| {
                self.visit(&versions).await
            }),
        )
        .await
    }

    async fn visit(&self, versions: &KeyVersions) -> Result<(), S3Error> {
        let KeyVersions { key, wanted, held } = versions;
        self.counts.borrow_mut().listed += wanted.len();
        let mut steps = plan(versions);
        if !steps.iter().any(|step| self.is_due(step)) || self.has_failed(versions) {
            return Ok(());
        }
        if let Err(why) = check_place(self.copier.source.name, key) {
            self.on_error(
                key,
                &S3Error {
                    status: Some(StatusCode::BAD_REQUEST),
                    text: why.to_string(),
                },
            );
        } else if held.last().is_some_and(|latest| latest.is_by_client) {
            if steps.iter().any(Step::is_certain) {
                self.on_client(key);
            }
        } else if self.mode == Mode::Compare {
            steps.retain(Step::is_certain);
            // MinIO can list a null marker with a new date each time.
            let is_null_marker = |version: &ComparedVersion| {
                version.etag.is_none() && version.identity.id == ObjectVersionId::Null
            };
            steps.retain(|step| !matches!(step, Step::Add(version) if is_null_marker(version) && held.iter().any(is_null_marker)));
            for step in steps {
                // A placeholder hides a live version, which lifecycle rules would take for an old
                // one.
                let may_stay = matches!(step, Step::Remove(version) if version.identity.id != placeholder_id());
                self.findings
                    .is_unfinished
                    .update(|before| before || !may_stay);
                self.findings.has_differences.set(true);
                self.import.report(&self.path(key), &step.difference());
            }
        } else {
            Box::pin(self.take_steps(versions, steps)).await?;
        }
        if let Some(latest) = self.findings.failed.borrow_mut().get_mut(key) {
            *latest = wanted.last().map(|version| version.identity);
        }
        Ok(())
    }

    fn is_due(&self, step: &Step<'_>) -> bool {
        step.is_certain() || self.mode == Mode::Last && matches!(step, Step::Annotate { .. })
    }

    fn has_failed(&self, KeyVersions { key, wanted, .. }: &KeyVersions) -> bool {
        self.findings.failed.borrow().get(key)
            == Some(&wanted.last().map(|version| version.identity))
    }

    async fn take_steps(
        &self,
        versions: &KeyVersions,
        steps: Vec<Step<'_>>,
    ) -> Result<(), S3Error> {
        let KeyVersions { key, wanted, held } = versions;
        if self.misses_latest(versions).await? {
            return Ok(());
        }
        let (copies, removals) = steps.split_at(wanted.len());
        // The place of the next version; `None` for the latest.
        let mut insertion: Option<Insertion> = None;
        let mut is_hidden = false;
        for (step, version) in copies.iter().zip(wanted.iter().rev()) {
            let progress = self.attempt(key, *step, insertion).await?;
            let is_refused = progress == Progress::Refused;
            if progress == Progress::Done || is_refused && matches!(step, Step::Annotate { .. }) {
                insertion = Some(Insertion {
                    below: version.identity.id,
                    skipped: 0,
                });
                continue;
            }
            if progress == Progress::Postponed || !matches!(step, Step::Add(_)) {
                return Ok(());
            }
            if let Some(insertion) = &mut insertion {
                insertion.skipped += 1;
            } else {
                if let Err(error) = Box::pin(self.hide(versions, version)).await {
                    self.on_error(key, &error);
                    return Ok(());
                }
                insertion = Some(Insertion {
                    below: placeholder_id(),
                    skipped: 0,
                });
                is_hidden = true;
            }
            if progress == Progress::Uncertain {
                return Ok(());
            }
        }

        // Removing the version on top uncovers the next one, which must not be one that should have
        // gone too.
        let has_new_latest = matches!(copies.first(), Some(Step::Add(_)));
        let mut are_older_removed = true;
        for step in removals {
            let Step::Remove(version) = *step else {
                continue;
            };
            let uncovers = !has_new_latest && held.last() == Some(version);
            let may_remove = if version.identity.id == placeholder_id() {
                !is_hidden
            } else {
                // A listing can miss a version, so it is no reason for a delete.
                self.import.follows && self.is_gone(version).await?
            };
            let is_removed = may_remove
                && (are_older_removed || !uncovers)
                && self.attempt(key, *step, None).await? == Progress::Done;
            are_older_removed &= is_removed;
        }
        Ok(())
    }

    /// Whether the listing of the source lacks the version that is the latest here, although the
    /// source still has it.
    async fn misses_latest(
        &self,
        KeyVersions { wanted, held, .. }: &KeyVersions,
    ) -> Result<bool, S3Error> {
        let Some((latest, listed)) = held.last().zip(wanted.last()) else {
            return Ok(false);
        };
        let Imported { id, date } = latest.identity;
        let is_unlisted =
            id != placeholder_id() && wanted.iter().all(|version| version.identity.id != id);
        Ok(is_unlisted && date >= listed.identity.date && !self.is_gone(latest).await?)
    }

    /// Makes a key show nothing, because its latest version cannot be copied.
    async fn hide(
        &self,
        KeyVersions { wanted, held, .. }: &KeyVersions,
        latest: &ComparedVersion,
    ) -> Result<(), S3Error> {
        let Copier { source, target, .. } = self.copier;
        let is_placeholder = |version: &&ComparedVersion| version.identity.id == placeholder_id();
        match held.last() {
            None if wanted.len() == 1 => return Ok(()),
            Some(top) if is_placeholder(&top) => return Ok(()),
            // The source has overwritten these bytes, and so would the copy.
            Some(top) if !source.has_versions && held.len() == 1 => {
                return if top.etag == latest.etag {
                    Ok(())
                } else {
                    target.remove(top).await
                };
            }
            Some(_) | None => {}
        }
        if let Some(covered) = held.iter().find(is_placeholder) {
            target.remove(covered).await?;
        }
        let identity = Imported {
            id: placeholder_id(),
            date: latest.identity.date,
        };
        self.copy(
            &ComparedVersion {
                identity,
                etag: None,
                ..latest.clone()
            },
            None,
        )
        .await
    }

    /// Takes a step, and reports its error. Fails only if a server is down.
    async fn attempt(
        &self,
        key: &str,
        step: Step<'_>,
        insertion: Option<Insertion>,
    ) -> Result<Progress, S3Error> {
        if !self.is_due(&step) {
            return Ok(Progress::Done);
        }
        match if self.mode == Mode::DryRun {
            Ok(true)
        } else {
            Box::pin(self.take(step, insertion)).await
        } {
            Ok(has_changed) => {
                if has_changed {
                    self.count(step);
                }
                Ok(Progress::Done)
            }
            // The source has changed since its listing, which the next pass will see.
            Err(error) if error.is_any(&[404, 405, 412]) && self.is_outdated(step).await? => {
                Ok(if self.mode == Mode::Last {
                    Progress::Refused
                } else {
                    Progress::Postponed
                })
            }
            Err(error) if error.is_any(&[412]) => {
                self.on_client(key);
                Ok(if insertion.is_some() {
                    Progress::Refused
                } else {
                    Progress::Postponed
                })
            }
            Err(error) if error.may_pass() => {
                // If either server is down, the other keys would fail too.
                self.copier.target.page(&[]).await?;
                self.copier.source.setting("versioning").await?;
                self.on_error(key, &error);
                Ok(if self.mode == Mode::Last {
                    Progress::Uncertain
                } else {
                    Progress::Postponed
                })
            }
            Err(error) => {
                self.on_error(key, &error);
                Ok(Progress::Refused)
            }
        }
    }

    /// Returns whether it has changed anything.
    async fn take(&self, step: Step<'_>, insertion: Option<Insertion>) -> Result<bool, S3Error> {
        let Copier { source, target, .. } = self.copier;
        match step {
            Step::Keep(_) => return Ok(false),
            Step::Add(wanted) => self.copy(wanted, insertion).await?,
            Step::Reorder { wanted, held } => {
                target.remove(held).await?;
                self.copy(wanted, insertion).await?;
            }
            Step::Annotate { wanted, held } => {
                let is_closed = self.is_closed_at_source(held).await?;
                if is_closed {
                    target.make_private(held).await?;
                }
                let annotations = match &wanted.annotations {
                    Some(listed) => listed.clone(),
                    None => {
                        source
                            .annotations(wanted, &source.head(wanted, None).await?)
                            .await?
                    }
                };
                target.annotate(held, &annotations).await?;
                return Ok(is_closed || held.annotations != Some(annotations));
            }
            Step::Remove(held) => target.remove(held).await?,
        }
        Ok(true)
    }

    /// Whether the source has given a version a stricter ACL since it was copied.
    async fn is_closed_at_source(&self, held: &ComparedVersion) -> Result<bool, S3Error> {
        let source = self.copier.source;
        Ok(match held.acl {
            Some(Acl::PublicRead) => source.acl(held).await? != Some(Acl::PublicRead),
            Some(Acl::Private) => false,
            None => source.is_node && source.acl(held).await? == Some(Acl::Private),
        })
    }

    async fn copy(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
    ) -> Result<(), S3Error> {
        let lacking = Box::pin(self.copier.copy(version, insertion)).await?;
        self.findings.lacking.borrow_mut().extend(lacking);
        Ok(())
    }

    async fn is_outdated(&self, step: Step<'_>) -> Result<bool, S3Error> {
        match step {
            Step::Add(wanted) | Step::Reorder { wanted, .. } | Step::Annotate { wanted, .. } => {
                self.is_gone(wanted).await
            }
            Step::Keep(_) | Step::Remove(_) => Ok(false),
        }
    }

    /// Whether the source says that it no longer has this version. For a delete marker that it has,
    /// it answers 405.
    async fn is_gone(&self, version: &ComparedVersion) -> Result<bool, S3Error> {
        match self.copier.source.head(version, None).await {
            Err(error) if error.may_pass() => Err(error),
            answer => Ok(answer.is_err_and(|error| {
                error.is_any(&[404, 412]) || version.etag.is_some() && error.is_any(&[405])
            })),
        }
    }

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

    fn on_client(&self, key: &str) {
        if self
            .findings
            .failed
            .borrow_mut()
            .insert(key.to_owned(), None)
            .is_none()
            && self.mode != Mode::Follow
        {
            self.import.report(
                &self.path(key),
                "it was changed or deleted here, and stays so",
            );
        }
    }

    fn on_error(&self, key: &str, error: &S3Error) {
        if self.mode != Mode::Follow || !error.may_pass() {
            self.findings
                .failed
                .borrow_mut()
                .insert(key.to_owned(), None);
        }
        if self.mode == Mode::Follow {
            return self.import.warn(&self.path(key), &error.text);
        }
        self.findings
            .is_unfinished
            .update(|before| before || !error.is_any(&[400, 501]));
        self.import.report(&self.path(key), &error.text);
    }

    fn path(&self, key: &str) -> String {
        format!("{}/{key}", self.copier.source.name)
    }
}
