//! One pass over the objects of a bucket.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use awc::http::StatusCode;
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use gossip_cdn_model::object::archive::ObjectVersionId;
use gossip_cdn_model::object::check_place;
use gossip_cdn_schema::buckets::import::ComparedVersion;

use super::Import;
use super::copy::Copier;
use super::listing::{self, KeyVersions};
use super::steps::{Step, plan};
use crate::remote::S3Error;

/// What a pass does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Counts what it would copy.
    DryRun,
    /// Copies what the listings show to be different, and ends early if the user asks for the last pass.
    Follow,
    /// Also reads all tags and locks again, and reports what it cannot copy.
    Last,
    /// Reports the differences that are left.
    Compare,
}

/// What the passes have found out about a bucket.
#[derive(Default)]
pub(super) struct Findings {
    /// The keys with a failure that was reported. Only the last pass tries them again.
    pub(super) failed: RefCell<BTreeSet<String>>,
    /// What some of the copies lack.
    pub(super) lacking: RefCell<BTreeSet<&'static str>>,
    /// Whether running the import again could copy more.
    pub(super) is_unfinished: Cell<bool>,
}

/// What a pass has seen and done, or would do.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) listed: usize,
    pub(super) copied: usize,
    pub(super) bytes: u64,
    pub(super) changed: usize,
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
        let keys = listing::join(async |cursor| source.page(cursor).await, async |cursor| target.page(cursor).await);
        let keys = keys.take_while(|_| future::ready(self.mode != Mode::Follow || !self.import.is_ending.get()));
        Box::pin(keys.try_for_each_concurrent(self.import.transfers, async |versions| self.visit(&versions).await)).await
    }

    async fn visit(&self, versions: &KeyVersions) -> Result<(), S3Error> {
        let KeyVersions { key, wanted, held } = versions;
        self.counts.borrow_mut().listed += wanted.len();
        let mut steps = plan(versions);
        steps.retain(|step| self.mode == Mode::Last || step.is_certain());
        if steps.is_empty() || self.findings.failed.borrow().contains(key) {
            return Ok(());
        }
        if let Err(why) = check_place(self.copier.source.name, key) {
            self.on_error(key, &S3Error { status: Some(StatusCode::BAD_REQUEST), text: why.to_string() });
        } else if held.last().is_some_and(|latest| latest.is_by_client) {
            if steps.iter().any(Step::is_certain) {
                self.on_client(key);
            }
        } else if self.mode == Mode::Compare {
            // MinIO can list a null marker with a new date each time.
            let is_null_marker = |version: &ComparedVersion| version.etag.is_none() && version.identity.id == ObjectVersionId::Null;
            steps.retain(|step| !matches!(step, Step::Add(version) if is_null_marker(version) && held.iter().any(is_null_marker)));
            for step in steps {
                self.findings.is_unfinished.update(|before| before || !matches!(step, Step::Remove(_)));
                self.import.report(&self.path(key), &step.difference());
            }
        } else {
            steps.retain(|step| self.import.follows || !matches!(step, Step::Remove(_)));
            Box::pin(self.take_steps(key, steps)).await?;
        }
        Ok(())
    }

    async fn take_steps(&self, key: &str, steps: Vec<Step<'_>>) -> Result<(), S3Error> {
        for step in steps {
            match if self.mode == Mode::DryRun { Ok(true) } else { self.take(step).await } {
                Ok(true) => self.count(step),
                Ok(false) => {}
                // The source has changed since its listing, which the next pass will see.
                Err(error) if error.is_any(&[404, 405, 412]) && self.is_outdated(step).await? => {}
                Err(error) if error.is_any(&[412]) => self.on_client(key),
                Err(error) if error.may_pass() => {
                    // If either server is down, the other keys would fail too.
                    self.copier.target.page(&[]).await?;
                    self.copier.source.setting("versioning").await?;
                    self.on_error(key, &error);
                    // A later version must not overtake this one.
                    break;
                }
                Err(error) => self.on_error(key, &error),
            }
        }
        Ok(())
    }

    /// Returns whether it has changed anything.
    async fn take(&self, step: Step<'_>) -> Result<bool, S3Error> {
        let Copier { source, target, .. } = self.copier;
        match step {
            Step::Add(wanted) => self.copy(wanted).await?,
            Step::Reorder { wanted, held } => {
                target.remove(held).await?;
                self.copy(wanted).await?;
            }
            Step::Annotate { wanted, held } => {
                let annotations = match &wanted.annotations {
                    Some(listed) => listed.clone(),
                    None => source.annotations(wanted, &source.head(wanted, None).await?).await?,
                };
                return target.annotate(held, &annotations).await.map(|()| held.annotations != Some(annotations));
            }
            // A listing can miss a version, so it is no reason for a delete.
            Step::Remove(held) if !self.is_gone(held).await? => return Ok(false),
            Step::Remove(held) => target.remove(held).await?,
        }
        Ok(true)
    }

    async fn copy(&self, version: &ComparedVersion) -> Result<(), S3Error> {
        let lacking = Box::pin(self.copier.copy(version)).await?;
        self.findings.lacking.borrow_mut().extend(lacking);
        Ok(())
    }

    async fn is_outdated(&self, step: Step<'_>) -> Result<bool, S3Error> {
        match step {
            Step::Add(wanted) | Step::Reorder { wanted, .. } | Step::Annotate { wanted, .. } => self.is_gone(wanted).await,
            Step::Remove(_) => Ok(false),
        }
    }

    /// Whether the source says that it no longer has this version. For a delete marker that it has, it answers 405.
    async fn is_gone(&self, version: &ComparedVersion) -> Result<bool, S3Error> {
        match self.copier.source.head(version, None).await {
            Err(error) if error.may_pass() => Err(error),
            answer => Ok(answer.is_err_and(|error| error.is_any(&[404, 412]) || version.etag.is_some() && error.is_any(&[405]))),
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
        self.copier.bar.set_message(format!("{} versions, in {}", counts.copied, self.copier.source.name));
    }

    fn on_client(&self, key: &str) {
        if self.findings.failed.borrow_mut().insert(key.to_owned()) && self.mode != Mode::Follow {
            self.import.report(&self.path(key), "it was changed or deleted here, and stays so");
        }
    }

    fn on_error(&self, key: &str, error: &S3Error) {
        if self.mode != Mode::Follow || !error.may_pass() {
            self.findings.failed.borrow_mut().insert(key.to_owned());
        }
        if self.mode == Mode::Follow {
            return self.import.warn(&self.path(key), &error.text);
        }
        self.findings.is_unfinished.update(|before| before || !error.is_any(&[400, 501]));
        self.import.report(&self.path(key), &error.text);
    }

    fn path(&self, key: &str) -> String {
        format!("{}/{key}", self.copier.source.name)
    }
}
