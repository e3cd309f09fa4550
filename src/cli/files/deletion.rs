//! Deletes many files of a folder, for `rm -r`, `bucket rm -r` and `put --delete`.
//!
//! 1. All files are listed before the first is deleted. On a terminal, the user is told how much
//!    that is, and is asked.
//! 2. Only what was listed is deleted. A file that has been added or has got other content since
//!    then stays.

use awc::http::{Method, header};
use futures_util::future::join_all;
use gossip_cdn_platform::process;
use gossip_cdn_schema::buckets::{Consistency, KeysResponse, ObjectResponse};
use gossip_cdn_schema::keys::path_of;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::Series;

use super::key_ref::KeyRef;
use super::{AT_ONCE, Amount};
use crate::client::Client;
use crate::error::CommandError;
use crate::screen::{Screen, printable};
use crate::trash::undo::Undo;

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
        if dry_run {
            Self::DryRun
        } else if yes {
            Self::Given
        } else {
            Self::Ask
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

/// The state of a listed file after the attempt to delete it.
enum FileState {
    /// The file no longer exists. Has an [`Undo`] if this command has put it in the trash.
    Gone(Option<Undo>),
    /// The file was kept, because its content has changed since it was listed.
    Changed,
}

impl Deletion {
    /// Lists the files of a folder whose keys are selected, and asks the user if `consent` requires
    /// that. Fails if the user declines, or if the folder has the live release of a site.
    pub(crate) async fn prepare(
        screen: &Screen,
        client: &Client,
        folder: &KeyRef,
        consent: Consent,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<Self, CommandError> {
        let mut deletion = Self {
            folder: folder.clone(),
            files: Vec::new(),
            is_strong: true,
            keeps_versions: false,
            is_dry_run: consent == Consent::DryRun,
        };
        let head_key = Series::Releases.head();
        let mut pages = folder.recursive_pages();
        while let Some(page) = pages.next(client).await? {
            let KeysResponse {
                bucket, objects, ..
            } = page.read;
            // Check this before deleting anything. The node refuses only to delete the object that
            // names the live release, and by then the release's files would be gone.
            if bucket.site && objects.iter().any(|file| file.key == head_key) {
                let why = format!(
                    "nothing was deleted: {folder} has the live release of a site; run \
                     `gossip-cdn site rm` first"
                );
                return Err(CommandError::Conflict(printable(&why)));
            }
            deletion.is_strong = bucket.consistency == Consistency::Strong;
            deletion.keeps_versions = bucket.keep_versions != "off";
            let selected = objects.into_iter().filter(|file| is_selected(&file.key));
            deletion.files.extend(selected);
        }

        if consent == Consent::Ask && !deletion.files.is_empty() && process::is_input_terminal() {
            deletion.ask_user(screen)?;
        }
        Ok(deletion)
    }

    /// Asks whether the listed files may be deleted. Fails if the user declines.
    fn ask_user(&self, screen: &Screen) -> Result<(), CommandError> {
        let folder = &self.folder;
        let mut amount = Amount::default();
        for file in &self.files {
            amount.add(file.size);
        }
        if screen.confirm(&printable(&format!("Delete {amount} in {folder}?"))) {
            return Ok(());
        }
        let advice = "--dry-run lists the files, and --yes skips the question";
        Err(CommandError::Usage(printable(&format!(
            "nothing was changed in {folder}; {advice}"
        ))))
    }

    /// Deletes the files in batches, calls `report` for each deleted file, and returns their
    /// number. Prints the command that brings them back, also after an error.
    ///
    /// An error stops the deletion after the current batch. A file that has changed since it was
    /// listed is kept, and causes an error only after all other files are deleted.
    pub(crate) async fn perform(
        &self,
        screen: &Screen,
        client: &Client,
        report: impl Fn(&KeyRef) -> Result<(), CommandError>,
    ) -> Result<u64, CommandError> {
        let mut deleted = Amount::default();
        let mut changed_files = 0_u64;
        let mut first_error = None;
        let mut trashed_at = Vec::new();
        let total_size = self.files.iter().map(|file| file.size).sum();
        let bar = screen.bar("deleting", Some(total_size));
        for batch in self.files.chunks(AT_ONCE) {
            let requests = batch
                .iter()
                .map(|file| self.delete_if_unchanged(client, file));
            for (file, result) in batch.iter().zip(join_all(requests).await) {
                bar.inc(file.size);
                let path = self.path(file);
                match result {
                    Ok(FileState::Gone(undo)) => {
                        trashed_at.extend(undo.map(|undo| undo.since));
                        deleted.add(file.size);
                        if let Err(error) = report(&path) {
                            first_error.get_or_insert(error);
                        }
                    }
                    Ok(FileState::Changed) => {
                        changed_files += 1;
                        screen.note(&printable(&format!(
                            "kept {path}, which has changed since it was listed"
                        )));
                    }
                    Err(error) => {
                        first_error.get_or_insert(error.about(&printable(&path.to_string())));
                    }
                }
            }
            if first_error.is_some() {
                break;
            }
        }

        bar.finish_and_clear();
        if deleted.files > 0 {
            screen.note(&self.summary(deleted));
        }
        // One restore of the folder, from the time of the first deletion, brings all files back.
        if let Some(since) = trashed_at.into_iter().min() {
            let path = format!("{}/{}", self.folder.bucket, self.folder.prefix());
            Undo { path, since }.print(screen, client).await;
        }
        if let Some(error) = first_error {
            return Err(error);
        }
        if changed_files > 0 {
            return Err(CommandError::Conflict(format!(
                "kept {}; to delete the new content too, run the command again",
                counted(changed_files, "file")
            )));
        }
        Ok(deleted.files)
    }

    /// Returns the message that says how much was deleted.
    fn summary(&self, deleted: Amount) -> String {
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
        printable(&format!("{verb} {deleted} in {}{ending}", self.folder))
    }

    /// Deletes a listed file, unless its content has changed since it was listed.
    async fn delete_if_unchanged(
        &self,
        client: &Client,
        file: &ObjectResponse,
    ) -> Result<FileState, CommandError> {
        if self.is_dry_run {
            return Ok(FileState::Gone(None));
        }
        let route = path_of(&self.folder.bucket, &file.key) + "?undo";
        let result = if self.is_strong {
            let send_delete = || {
                client
                    .write(Method::DELETE, &route)
                    .insert_header((header::IF_MATCH, file.etag.as_str()))
                    .send()
            };
            client.send_with_retries(send_delete).await
        } else {
            // A conditional request needs a majority, and an eventual bucket must work without one.
            // So the client compares the entity tags itself.
            if let Some(etag) = self.current_etag(client, file).await?
                && etag != file.etag
            {
                return Ok(FileState::Changed);
            }
            client.perform(Method::DELETE, &route).await
        };

        match result {
            Ok(response) => Ok(FileState::Gone(Undo::from_response(&response))),
            Err(CommandError::NotFound(_)) => Ok(FileState::Gone(None)),
            // A conflict does not say whether the file was deleted, changed or neither.
            Err(conflict @ CommandError::Conflict(_)) => {
                match self.current_etag(client, file).await? {
                    None => Ok(FileState::Gone(None)),
                    Some(etag) if etag != file.etag => Ok(FileState::Changed),
                    Some(_) => Err(conflict),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the entity tag that the key of a listed file has now, or `None` if the file is gone.
    async fn current_etag(
        &self,
        client: &Client,
        file: &ObjectResponse,
    ) -> Result<Option<String>, CommandError> {
        match self.path(file).file(client).await {
            Ok(page) => Ok(page.objects.into_iter().next().map(|current| current.etag)),
            // `Usage` means that only a folder has this name now.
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
