//! `cp` from a bucket to this machine. It writes nothing outside the destination, and replaces a
//! file only with `--force`.

use std::fs;
use std::path::{Path, PathBuf, is_separator};

use gossip_cdn_client::get::{WantedBlob, describe, holds};
use gossip_cdn_schema::keys::{base_name, is_folder};

use super::folder::{download_as, safe_path};
use super::{Destination, download_blob, safe_name};
use crate::Outcome;
use crate::address::{BlobName, BlobRef};
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::files::copy::{CopyOptions, report_copy};
use crate::files::exclusions::Exclusions;
use crate::files::key_ref::KeyRef;
use crate::files::targets::Targets;
use crate::files::{Amount, Operand};
use crate::screen::{Screen, printable};

/// Returns whether `destination` is an existing folder, or ends in a slash. A copy then goes inside
/// it.
pub(crate) fn is_local_folder(destination: &Path) -> bool {
    destination.is_dir() || destination.to_string_lossy().ends_with(is_separator)
}

/// One run of `cp` to this machine.
pub(crate) struct Download<'a> {
    pub(crate) screen: &'a Screen,
    pub(crate) client: &'a Client,
    pub(crate) options: CopyOptions,
    pub(crate) targets: &'a Targets,
    pub(crate) exclusions: &'a Exclusions,
}

impl Download<'_> {
    /// Copies a file, or with `-r` a folder, to `destination`. That may be `-` or a device.
    pub(crate) async fn run(&self, source: &Operand, destination: &Path) -> Outcome {
        let (name, typed_name) = match source {
            Operand::Blob(name) => (name.clone(), None),
            Operand::Path(path) => {
                let is_whole_folder =
                    is_folder(&path.key) || path.is_only_folder(self.client).await;
                if is_whole_folder && self.options.recursive {
                    return self.copy_folder(path, destination).await;
                }
                if is_whole_folder {
                    return Err(path.not_a_file_error(self.client).await);
                }
                if self.options.recursive {
                    path.refuse_ambiguity(self.client).await?;
                }
                (path.blob_name(self.client), Some(base_name(&path.key)))
            }
        };
        self.copy_file(&name, typed_name, destination).await?;
        Ok(Tally::default())
    }

    /// Copies one file. `typed_name` is the last part of its path, if the user has named it by a
    /// path. Otherwise its name comes from the uploader, and is made safe.
    async fn copy_file(
        &self,
        source: &BlobName,
        typed_name: Option<&str>,
        destination: &Path,
    ) -> Result<(), CommandError> {
        let Self { screen, client, .. } = *self;
        if let Some(stream) = stream_at(destination) {
            if self.options.dry_run {
                // A dry run only checks that the name resolves.
                return client.resolve(source).await.map(drop);
            }
            let chosen_nodes = &[];
            return Box::pin(download_blob(screen, client, chosen_nodes, source, &stream)).await;
        }

        let blob = client.resolve(source).await?;
        let nodes = [client.for_blob(&blob)];
        let wanted = describe(&nodes, &blob).await?;
        let file_name = match typed_name {
            Some(typed_name) => typed_name.to_owned(),
            None => {
                let uploaded_name = wanted.file_name.as_deref().and_then(safe_name);
                uploaded_name.unwrap_or_else(|| blob.id.to_string())
            }
        };
        let path = if is_local_folder(destination) {
            safe_path(destination, &file_name)?
        } else {
            // A symbolic link that the user has named is followed.
            destination
                .canonicalize()
                .unwrap_or_else(|_| destination.into())
        };
        let folder = path.parent().unwrap_or(destination);
        self.save(&nodes, &wanted, folder, &path).await?;

        let mut total = Amount::default();
        total.add(wanted.extent.size);
        let to = path.display().to_string();
        report_copy(screen, self.options, &file_name, &to, wanted.extent.size)?;
        let summary = self.options.summary(total);
        screen.note(&printable(&format!("{summary} to {to} on this machine")));
        Ok(())
    }

    /// Copies all files below `folder`. An error for one file does not stop the others.
    async fn copy_folder(&self, folder: &KeyRef, destination: &Path) -> Outcome {
        let Self { screen, client, .. } = *self;
        let output = self.output_folder(folder, destination)?;
        let prefix = folder.prefix();
        let mut tally = Tally::default();
        let mut total = Amount::default();
        let mut is_empty = true;
        let mut pages = folder.recursive_pages();
        while let Some(page) = pages.next(client).await? {
            for object in page.read.objects {
                is_empty = false;
                // Some S3 clients mark a folder with an empty object.
                if is_folder(&object.key) && object.size == 0 {
                    continue;
                }
                let from = format!("{}/{}", folder.bucket, object.key);
                let relative_path = object.key.strip_prefix(&prefix).unwrap_or_default();
                if self.exclusions.count_if_excluded(relative_path) {
                    continue;
                }
                match self.copy_below(&object.id, &output, relative_path).await {
                    Ok(path) => {
                        total.add(object.size);
                        let to = path.display().to_string();
                        report_copy(screen, self.options, &from, &to, object.size)?;
                    }
                    Err(error) => tally.go_on(screen, Err(error.about(&printable(&from))))?,
                }
            }
        }
        // A folder exists only through its files, but a whole bucket may be empty.
        if is_empty && !folder.key.is_empty() {
            return Err(folder.not_a_file_error(client).await);
        }
        let summary = self.options.summary(total);
        screen.note(&printable(&format!("{summary} to {}", output.display())));
        Ok(tally)
    }

    /// Returns the local folder that receives the files of `folder`:
    ///
    /// - `destination` itself, with `--merge` or if it is a new name without a final slash;
    /// - otherwise a subfolder of `destination` with the name of `folder`.
    fn output_folder(&self, folder: &KeyRef, destination: &Path) -> Result<PathBuf, CommandError> {
        if destination.as_os_str() == "-" || (destination.exists() && !destination.is_dir()) {
            return Err(CommandError::Usage(format!(
                "a folder cannot be copied to {}, which is not a folder",
                destination.display()
            )));
        }
        if self.options.merge || !is_local_folder(destination) {
            return Ok(destination.to_owned());
        }
        safe_path(
            destination,
            base_name(folder.to_string().trim_end_matches('/')),
        )
    }

    /// Copies the blob `id` to `relative_path` below `output`, and returns its full path.
    async fn copy_below(
        &self,
        id: &str,
        output: &Path,
        relative_path: &str,
    ) -> Result<PathBuf, CommandError> {
        let path = safe_path(output, relative_path)?;
        let blob: BlobRef = id.parse().map_err(CommandError::Failed)?;
        let nodes = std::slice::from_ref(self.client);
        let wanted = describe(nodes, &blob).await?;
        self.save(nodes, &wanted, output, &path).await?;
        Ok(path)
    }

    /// Downloads a file to `path`, which is below `output`, unless it is there already. A dry run
    /// only checks that no other file is in the way.
    async fn save(
        &self,
        nodes: &[Client],
        wanted: &WantedBlob,
        output: &Path,
        path: &Path,
    ) -> Result<(), CommandError> {
        self.targets.claim(&path.display().to_string())?;
        let is_there_already = holds(path, wanted)?;
        if is_there_already {
            return Ok(());
        }
        if path.exists() && !self.options.force {
            return Err(CommandError::Conflict(printable(&format!(
                "{} exists already; --force replaces it",
                path.display()
            ))));
        }
        if self.options.dry_run {
            return Ok(());
        }
        fs::create_dir_all(output)
            .map_err(|error| CommandError::of_file("create", output, &error))?;
        download_as(self.screen, nodes, wanted, output, path).await
    }
}

/// Returns the stream that `path` names, if it is `-`, a device or a pipe.
fn stream_at(path: &Path) -> Option<Destination> {
    if path.as_os_str() == "-" {
        return Some(Destination::StandardOutput);
    }
    let is_device = path.exists() && !path.is_file() && !path.is_dir();
    is_device.then(|| Destination::Device(path.to_owned()))
}
