//! Deletes many files of a folder, for `rm -r`, `bucket rm -r` and `put --delete`.
//!
//! 1. All files are listed before the first is deleted. On a terminal, the user is told how much
//!    that is, and is asked.
//! 2. Only what was listed is deleted. A file that has been added or has got other content since
//!    then stays.

use std::io::{self, IsTerminal as _};

use awc::http::{Method, header};
use futures_util::future::join_all;
use gossip_cdn_schema::buckets::{Consistency, ObjectResponse};
use gossip_cdn_schema::keys::path_of;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::Series;

use super::{AT_ONCE, Amount};
use crate::bucket::KeyRef;
use crate::client::Client;
use crate::error::CommandError;
use crate::screen::{Screen, printable};

/// What the user's flags allow a command to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consent {
    /// Nothing.
    DryRun,
    /// What the user agrees to. Without a terminal, the command itself is the consent.
    Ask,
    /// Everything that the command names.
    Given,
}

impl Consent {
    pub(crate) fn of_flags(dry_run: bool, yes: bool) -> Self {
        match (dry_run, yes) {
            (true, _) => Self::DryRun,
            (false, false) => Self::Ask,
            (false, true) => Self::Given,
        }
    }
}

/// Files that were listed, and that the user has agreed to delete.
pub(crate) struct Deletion {
    folder: KeyRef,
    files: Vec<ObjectResponse>,
    is_strong: bool,
    keeps_versions: bool,
    is_dry_run: bool,
}

impl Deletion {
    /// Lists the files of a folder whose keys are `selected`, and asks the user. Fails if the user
    /// declines.
    pub(crate) async fn prepare(
        screen: &Screen,
        client: &Client,
        folder: &KeyRef,
        consent: Consent,
        selected: impl Fn(&str) -> bool,
    ) -> Result<Self, CommandError> {
        let is_dry_run = consent == Consent::DryRun;
        let mut deletion = Self {
            folder: folder.clone(),
            files: Vec::new(),
            is_strong: true,
            keeps_versions: false,
            is_dry_run,
        };
        let head = Series::Releases.head();
        let mut pages = folder.pages(true);
        while let Some(page) = pages.next(client).await? {
            // The node would refuse only the head, after the files of the live release are gone.
            if page.read.bucket.site && page.read.objects.iter().any(|file| file.key == head) {
                let why = format!(
                    "nothing was deleted: {folder} has the live release of a site; run \
                     `gossip-cdn site rm` first"
                );
                return Err(CommandError::Conflict(printable(&why)));
            }
            deletion.is_strong = page.read.bucket.consistency == Consistency::Strong;
            deletion.keeps_versions = page.read.bucket.keep_versions != "off";
            deletion.files.extend(
                page.read
                    .objects
                    .into_iter()
                    .filter(|file| selected(&file.key)),
            );
        }
        let mut amount = Amount::default();
        for file in &deletion.files {
            amount.add(file.size);
        }
        let asks = consent == Consent::Ask && amount.files > 0 && io::stdin().is_terminal();
        if asks && !screen.confirm(&printable(&format!("Delete {amount} in {folder}?"))) {
            let advice = "--dry-run lists the files, and --yes skips the question";
            return Err(CommandError::Usage(printable(&format!(
                "nothing was changed in {folder}; {advice}"
            ))));
        }
        Ok(deletion)
    }

    /// Deletes the files, reports each one, and returns their number. The first error stops it.
    /// Files that have changed make it fail only at the end.
    pub(crate) async fn perform(
        &self,
        screen: &Screen,
        client: &Client,
        report: impl Fn(&KeyRef) -> Result<(), CommandError>,
    ) -> Result<u64, CommandError> {
        let mut deleted = Amount::default();
        let mut changed = 0_u64;
        let mut outcome = Ok(());
        for files in self.files.chunks(AT_ONCE) {
            let results = join_all(
                files
                    .iter()
                    .map(|file| self.delete_if_unchanged(client, file)),
            )
            .await;
            for (file, result) in files.iter().zip(results) {
                let path = self.path(file);
                match result {
                    Ok(true) => {
                        deleted.add(file.size);
                        outcome = outcome.and(report(&path));
                    }
                    Ok(false) => {
                        changed += 1;
                        screen.note(&printable(&format!(
                            "kept {path}, which has changed since it was listed"
                        )));
                    }
                    Err(error) => {
                        outcome = outcome.and(Err(error.about(&printable(&path.to_string()))))
                    }
                }
            }
            if outcome.is_err() {
                break;
            }
        }
        if deleted.files > 0 {
            let verb = if self.is_dry_run {
                "would delete"
            } else {
                "deleted"
            };
            let ending = if self.keeps_versions {
                "; the bucket keeps their versions, so this frees no space yet"
            } else {
                ""
            };
            screen.note(&printable(&format!(
                "{verb} {deleted} in {}{ending}",
                self.folder
            )));
        }
        outcome?;
        if changed > 0 {
            return Err(CommandError::Conflict(format!(
                "kept {}; to delete the new content too, run the command again",
                counted(changed, "file")
            )));
        }
        Ok(deleted.files)
    }

    /// Returns whether the file is gone.
    async fn delete_if_unchanged(
        &self,
        client: &Client,
        file: &ObjectResponse,
    ) -> Result<bool, CommandError> {
        if self.is_dry_run {
            return Ok(true);
        }
        let route = path_of(&self.folder.bucket, &file.key);
        // A condition needs a majority, and an eventual bucket must work without one. So there the
        // client compares.
        let result = if self.is_strong {
            client
                .persist(|| {
                    client
                        .write(Method::DELETE, &route)
                        .insert_header((header::IF_MATCH, file.etag.as_str()))
                        .send()
                })
                .await
        } else if self
            .current_etag(client, file)
            .await?
            .is_some_and(|etag| etag != file.etag)
        {
            return Ok(false);
        } else {
            client.perform(Method::DELETE, &route).await
        };
        match result {
            Ok(_) | Err(CommandError::NotFound(_)) => Ok(true),
            Err(conflict @ CommandError::Conflict(_)) => {
                match self.current_etag(client, file).await? {
                    None => Ok(true),
                    Some(etag) if etag != file.etag => Ok(false),
                    Some(_) => Err(conflict),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// The entity tag that the key of a listed file has now; `None` if the file is gone.
    async fn current_etag(
        &self,
        client: &Client,
        file: &ObjectResponse,
    ) -> Result<Option<String>, CommandError> {
        match self.path(file).file(client).await {
            Ok(page) => Ok(page.objects.into_iter().next().map(|current| current.etag)),
            Err(CommandError::NotFound(_) | CommandError::Usage(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn path(&self, file: &ObjectResponse) -> KeyRef {
        KeyRef {
            bucket: self.folder.bucket.clone(),
            key: file.key.clone(),
        }
    }
}
