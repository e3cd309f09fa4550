//! `cp` from this machine into a bucket. Unlike `put --to`, it creates no bucket, and replaces a
//! file only with `--force`.

use std::path::Path;

use futures_util::{StreamExt as _, stream};
use gossip_cdn_schema::keys::{base_name, is_folder};
use walkdir::DirEntry;

use super::folder::{check_not_site, has_same_content};
use super::{
    CONCURRENT_UPLOADS, COPIES_TIMEOUT, EntryFilter, UploadOptions, UploadSource, find_sources,
    upload_one,
};
use crate::Outcome;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::files::Amount;
use crate::files::copy::{CopyOptions, report_copy, target_file};
use crate::files::exclusions::Exclusions;
use crate::files::key_ref::KeyRef;
use crate::files::targets::Targets;
use crate::screen::{Screen, printable};

/// One run of `cp` from this machine.
pub(crate) struct LocalCopy<'a> {
    pub(crate) screen: &'a Screen,
    pub(crate) client: &'a Client,
    pub(crate) options: CopyOptions,
    pub(crate) targets: &'a Targets,
    pub(crate) exclusions: &'a Exclusions,
}

impl LocalCopy<'_> {
    /// Copies a file, standard input, or with `-r` a folder. `destination` ends in a slash if it is
    /// an existing folder. An error for one file does not stop the others.
    pub(crate) async fn run(&self, path: &Path, destination: &KeyRef) -> Outcome {
        let Self { screen, client, .. } = *self;
        // A listing tells whether the bucket is a site. An access key that may only upload cannot
        // list, so an error is ignored here.
        let recursive = false;
        if let Ok(Some(page)) = destination.pages(recursive).next(client).await {
            check_not_site(&page.read.bucket)?;
        }
        let filter = EntryFilter::new(screen, self.options.hidden);
        let plan = self.plan(path, destination, &filter)?;

        let total_size = plan.iter().filter_map(|(source, _)| source.size).sum();
        let bar = screen.bar("all files", Some(total_size));
        let mut results = stream::iter(&plan)
            .map(|(source, to)| self.copy_file(source, to))
            .buffer_unordered(CONCURRENT_UPLOADS);
        let mut tally = Tally::default();
        let mut total = Amount::default();
        while let Some(result) = results.next().await {
            match result {
                Ok(size) => {
                    total.add(size);
                    bar.inc(size);
                }
                Err(error) => tally.go_on(screen, Err(error))?,
            }
        }
        bar.finish_and_clear();
        screen.note(&self.options.summary(total));
        filter.note_hidden_files();
        Ok(tally)
    }

    /// Lists the files at `path` that are not excluded, each with its destination in the bucket.
    fn plan(
        &self,
        path: &Path,
        destination: &KeyRef,
        filter: &EntryFilter<'_>,
    ) -> Result<Vec<(UploadSource, KeyRef)>, CommandError> {
        let folder = if path.is_dir() && !super::is_standard_input(path) {
            Some(self.target_folder(path, destination)?)
        } else {
            None
        };
        let accepts = |entry: &DirEntry| filter.accepts(entry);
        let mut plan = Vec::new();
        let other_name = None;
        for source in find_sources(path, other_name, &accepts) {
            let mut source = source?;
            let relative_path = source.relative_path.take().unwrap_or_default();
            if folder.is_some() && self.exclusions.count_if_excluded(&relative_path) {
                continue;
            }
            let to = target_file(folder.as_ref().unwrap_or(destination), &relative_path)?;
            // `copy_file` uploads to the top of the bucket, so the relative path is the whole key.
            source.name = Some(base_name(&to.key).to_owned());
            source.relative_path = Some(to.key.clone());
            plan.push((source, to));
        }
        Ok(plan)
    }

    /// Returns the folder that receives the files of the local folder `path`, and prints it. Fails
    /// without `-r`.
    ///
    /// `destination` ends in a slash if it is an existing folder. As with POSIX `cp`, it then gets
    /// a subfolder with the local folder's name.
    fn target_folder(&self, path: &Path, destination: &KeyRef) -> Result<KeyRef, CommandError> {
        if !self.options.recursive {
            let why = format!("{} is a folder; add -r", path.display());
            return Err(CommandError::Usage(printable(&why)));
        }
        let mut key = destination.prefix();
        // As in POSIX, `.` and `photos/.` stand for the contents of a folder.
        let means_contents = self.options.merge || path.to_string_lossy().ends_with("/.");
        if let Some(name) = path.file_name()
            && is_folder(&destination.key)
            && !means_contents
        {
            key += &format!("{}/", name.to_string_lossy());
        }
        let folder = KeyRef {
            bucket: destination.bucket.clone(),
            key,
        };
        self.screen
            .note(&printable(&format!("the files go to {folder}")));
        Ok(folder)
    }

    /// Uploads one file, and returns its size. Without `--force`, an existing file with the same
    /// content is skipped, and one with other content is an error. A dry run uploads nothing.
    async fn copy_file(&self, source: &UploadSource, to: &KeyRef) -> Result<u64, CommandError> {
        let Self {
            screen,
            client,
            options,
            targets,
            ..
        } = *self;
        targets.claim(&to.to_string())?;
        let existing = match to.file(client).await {
            Ok(page) => page.objects.into_iter().next(),
            // No file has this name, or only a folder has it (`Usage`), or the access key may
            // upload but not list (`Denied`).
            Err(CommandError::NotFound(_) | CommandError::Usage(_) | CommandError::Denied(_)) => {
                None
            }
            Err(error) => return Err(error),
        };
        // With `--force` an equal file is sent too, which repairs one whose copies are lost.
        let mut needs_upload = true;
        if let Some(object) = &existing
            && !options.force
        {
            if !has_same_content(client, source, object).await {
                let why = format!("{to} exists already; --force replaces it");
                return Err(CommandError::Conflict(printable(&why)));
            }
            needs_upload = false;
        }

        let mut size = source.size.unwrap_or_default();
        if needs_upload && !options.dry_run {
            let upload_options = UploadOptions {
                to: Some(KeyRef {
                    bucket: to.bucket.clone(),
                    key: String::new(),
                }),
                is_public: false,
                may_replace: options.force,
                has_thumbnails: true,
                expires: None,
                copies: None,
                timeout: COPIES_TIMEOUT,
            };
            let upload = upload_one(screen, client, &upload_options, source).await?;
            size = upload.json["size"].as_u64().unwrap_or(size);
        }
        let from = source.path.as_deref().unwrap_or(Path::new("-"));
        report_copy(
            screen,
            options,
            &from.to_string_lossy(),
            &to.to_string(),
            size,
        )?;
        Ok(size)
    }
}
