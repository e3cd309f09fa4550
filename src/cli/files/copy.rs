//! The commands `cp` and `mv`. Between buckets they use S3's CopyObject, so no bytes pass through
//! the client. `cp` also copies to and from this machine; [`super::sides`] tells which is meant.
//!
//! 1. A file is replaced only with `--force`. A file with the same content counts as the copy, so
//!    that a command that was interrupted can be repeated.
//! 2. A move deletes a file only after its copy was acknowledged, and only if its content has not
//!    changed since. An equal file counts as its copy only if that is newer. Otherwise `mv a b` and
//!    `mv b a` could delete both.
//! 3. No copy lands among the files that are being copied.
//! 4. A copy keeps the ACL `private`. Only a move within a bucket also keeps `public-read`.
//! 5. A folder goes into another folder under its own name, as a file does. Only `--merge` mixes
//!    the files of two folders, and for `cp` a slash at the end of the source.
//! 6. Where `cp` puts a folder does not depend on whether the destination exists, so a second run
//!    makes no second copy inside the first.

use std::path::{PathBuf, is_separator};

use awc::http::{Method, StatusCode, header};
use awc::{ClientRequest, ClientResponse};
use clap::Args;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_model::BlobId;
use gossip_cdn_schema::blobs::Versions;
use gossip_cdn_schema::buckets::ObjectResponse;
use gossip_cdn_schema::headers::OWN_ACL;
use gossip_cdn_schema::keys::{base_name, is_folder, path_of};
use serde_json::json;

use super::exclusions::{Exclusions, parse_pattern};
use super::key_ref::KeyRef;
use super::moved_links::{self, Move};
use super::sides::{Side, Sides, bucket_path};
use super::targets::Targets;
use super::{AT_ONCE, Amount, Operand, announce, resolve_in_own_network};
use crate::address::BlobName;
use crate::client::{Client, collect};
use crate::error::{CommandError, Tally};
use crate::get::copy::{Download, is_local_folder};
use crate::put::copy::LocalCopy;
use crate::remote::{self, S3Error, escaped_path, parse_xml, text_of, with_retries};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// Arguments of `cp` and `mv`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// BUCKET/PATH of a file or folder, or the id or link of a file. For `cp` also a path on this
    /// machine, or - for standard input. To `cp -r`, FOLDER/ means the files in that folder
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<String>,
    /// The new BUCKET/PATH. For `cp` also a path on this machine, or - for standard output. A file
    /// or folder keeps its name if this is a bucket or a folder, or ends in /
    destination: String,
    #[command(flatten)]
    options: CopyOptions,
    /// With -r: leave out the files and folders below the source that match this, at any depth. *
    /// stands for any text, including slashes. May be repeated
    #[arg(long, value_name = "PATTERN", requires = "recursive", value_parser = parse_pattern)]
    exclude: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

/// The flags of `cp` and `mv`.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct CopyOptions {
    /// Take all files in a folder; they keep their paths below it
    #[arg(short, long)]
    pub(crate) recursive: bool,
    /// With -r: put the folder's files directly into the destination, even if that exists. An
    /// interrupted command needs it to resume only if it gave the folder a new name
    #[arg(short = 'T', long, requires = "recursive")]
    pub(crate) merge: bool,
    /// Replace files that have other content
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Only list the files and where they would go
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// With -r: also upload the hidden files of a folder on this machine, such as .env and .git
    #[arg(long, requires = "recursive")]
    pub(crate) hidden: bool,
}

impl CopyOptions {
    /// Returns the options for one source. As in mc, aws and rsync, a copy of `FOLDER/` is one of
    /// the files in it. A move always takes the folder itself, as in POSIX.
    fn for_source(mut self, source: &str, originals: Originals) -> Self {
        self.merge |= self.recursive && originals == Originals::Keep && source.ends_with('/');
        self
    }

    /// Returns the last line of a copy to or from this machine.
    pub(crate) fn summary(self, total: Amount) -> String {
        let verb = if self.dry_run { "would copy" } else { "copied" };
        format!("{verb} {total}")
    }
}

/// Prints the result for one copied file: always with `--json`, and otherwise only in a dry run.
pub(crate) fn report_copy(
    screen: &Screen,
    options: CopyOptions,
    from: &str,
    to: &str,
    size: u64,
) -> Result<(), CommandError> {
    let text = if options.dry_run {
        printable(&format!("{from} -> {to}"))
    } else {
        String::new()
    };
    announce(
        screen,
        &json!({ "from": from, "to": to, "size": size }),
        &text,
    )
}

/// What becomes of the files that were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Originals {
    Keep,
    Delete,
}

enum Source {
    Blob { id: BlobId, is_encrypted: bool },
    Object(KeyRef),
}

/// One file to copy, and its destination.
struct PlannedCopy {
    source: Source,
    etag: String,
    size: u64,
    /// When the source was written, in RFC 3339; empty for a blob, which no move can have as its
    /// destination.
    created: String,
    to: KeyRef,
}

struct Copier<'a> {
    screen: &'a Screen,
    client: &'a Client,
    originals: Originals,
    options: CopyOptions,
    targets: &'a Targets,
    exclusions: &'a Exclusions,
}

/// The source and the destination of a copy, after their sides were found.
enum Direction {
    /// From this machine into a bucket.
    Up(PathBuf, KeyRef),
    /// From the network to this machine.
    Down(Operand, PathBuf),
    /// From the network into a bucket.
    Across(Operand, KeyRef),
}

/// Runs `cp` or `mv`. Nothing is copied until all operands are understood.
pub(crate) async fn run(screen: &Screen, arguments: CopyArgs, originals: Originals) -> Outcome {
    let CopyArgs {
        sources,
        destination,
        options,
        exclude,
        connection,
    } = arguments;
    let client = &connection.client().await?;
    let targets = &Targets::default();
    let exclusions = &Exclusions::new(exclude);
    let copier_for = |source: &str| Copier {
        screen,
        client,
        originals,
        options: options.for_source(source, originals),
        targets,
        exclusions,
    };
    let mut directions = Vec::new();
    for source in &sources {
        let copier = copier_for(source);
        let direction = copier.direction(source, &destination).await?;
        let goes_into_folder = match &direction {
            Direction::Up(_, to) | Direction::Across(_, to) => is_folder(&to.key),
            Direction::Down(_, to) => is_local_folder(to),
        };
        if sources.len() > 1 && !goes_into_folder {
            return Err(CommandError::Usage(
                "several sources need a folder as their destination; end it with a slash".into(),
            ));
        }
        if sources.len() == 1 && goes_into_folder {
            copier
                .refuse_unclear_nesting(source, &destination, &direction)
                .await?;
        }
        directions.push((copier, direction));
    }

    let mut tally = Tally::default();
    for (copier, direction) in &directions {
        let options = copier.options;
        let outcome = match direction {
            Direction::Up(from, to) => {
                let upload = LocalCopy {
                    screen,
                    client,
                    options,
                    targets,
                    exclusions,
                };
                Box::pin(upload.run(from, to)).await
            }
            Direction::Down(from, to) => {
                let download = Download {
                    screen,
                    client,
                    options,
                    targets,
                    exclusions,
                };
                Box::pin(download.run(from, to)).await
            }
            Direction::Across(from, to) => Box::pin(copier.copy_stored(from, to)).await,
        };
        match outcome {
            Ok(errors) => tally = tally.and(errors),
            Err(error) => tally.go_on(screen, Err(error))?,
        }
    }
    exclusions.note(screen);
    Ok(tally)
}

/// Adds a final slash to the destination if it is an existing folder. Fails if its bucket does not
/// exist.
///
/// If the client may not list the destination, returns it unchanged. With `must_be_certain`, that
/// is an error instead, unless the destination has a final slash already.
async fn resolve_destination(
    client: &Client,
    destination: KeyRef,
    must_be_certain: bool,
) -> Result<KeyRef, CommandError> {
    match destination.contains_files(client).await {
        Ok(true) => Ok(KeyRef {
            key: destination.prefix(),
            ..destination
        }),
        Err(CommandError::Denied(_)) if must_be_certain && !is_folder(&destination.key) => {
            Err(CommandError::Usage(printable(&format!(
                "this key cannot see whether {destination} is a folder whose files --force would \
                 replace; add a slash to go inside it, or --merge"
            ))))
        }
        Ok(false) | Err(CommandError::Denied(_)) => Ok(destination),
        Err(CommandError::NotFound(_)) => Err(CommandError::NotFound(printable(&format!(
            "there is no bucket {0}; `gossip-cdn bucket create {0}` makes it, and ./{0} is a path \
             on this machine",
            destination.bucket
        )))),
        Err(error) => Err(error.about(&destination.bucket)),
    }
}

/// Returns the path for the copy of a single file: `file_name` inside `destination` if that is a
/// folder, and otherwise `destination` itself.
pub(crate) fn target_file(destination: &KeyRef, file_name: &str) -> Result<KeyRef, CommandError> {
    let key = if is_folder(&destination.key) {
        format!("{}{file_name}", destination.key)
    } else {
        destination.key.clone()
    };
    if is_folder(&key) {
        return Err(CommandError::Usage(
            "this file has no name, so add one to the destination".into(),
        ));
    }
    Ok(KeyRef {
        bucket: destination.bucket.clone(),
        key,
    })
}

/// Returns the folder that receives the files of the folder `source`.
///
/// If `destination` is a folder, `source` goes inside it under its own name. The exception is a
/// whole bucket, whose keys stay the same in another bucket.
fn target_folder(destination: &KeyRef, source: &KeyRef) -> KeyRef {
    let are_buckets = source.key.is_empty() && destination.key.is_empty();
    if are_buckets || !is_folder(&destination.key) {
        return destination.clone();
    }
    let path = source.to_string();
    let name = base_name(path.trim_end_matches('/'));
    KeyRef {
        bucket: destination.bucket.clone(),
        key: format!("{}{name}/", destination.key),
    }
}

impl PlannedCopy {
    /// Returns whether the source is a file of `folder` that `exclusions` leave out. Counts the
    /// file if so.
    fn count_if_excluded(&self, folder: &KeyRef, exclusions: &Exclusions) -> bool {
        let Source::Object(file) = &self.source else {
            return false;
        };
        let relative_path = file.key.strip_prefix(&folder.prefix());
        relative_path.is_some_and(|path| exclusions.count_if_excluded(path))
    }

    /// Plans to copy a listed object of `bucket` to the path `to`.
    fn of_object(bucket: &str, object: ObjectResponse, to: KeyRef) -> Self {
        Self {
            source: Source::Object(KeyRef {
                bucket: bucket.to_owned(),
                key: object.key,
            }),
            etag: object.etag,
            size: object.size,
            created: object.created,
            to,
        }
    }
}

/// Plans the copies for `-r`, and prints where the files will go. If `source` is not a folder,
/// plans to copy the file of that name.
async fn plan_recursively(
    screen: &Screen,
    client: &Client,
    source: &KeyRef,
    destination: &KeyRef,
    merge: bool,
) -> Result<Vec<PlannedCopy>, CommandError> {
    let target = if merge {
        destination.clone()
    } else {
        target_folder(destination, source)
    };
    let plan = plan_folder(client, source, &target).await?;
    if plan.is_empty() && !source.key.is_empty() {
        return plan_file(client, source, destination).await;
    }

    // If the destination does not exist yet, the first copy creates it as a folder. The same
    // command would then copy into a subfolder of it, so advise `--merge` for a second run.
    let is_new_name = !merge && !is_folder(&destination.key);
    let advice = if is_new_name {
        "; if this is interrupted, run it again with --merge"
    } else {
        ""
    };
    screen.note(&printable(&format!(
        "the files go to {}/{}{advice}",
        target.bucket,
        target.prefix()
    )));
    Ok(plan)
}

/// Plans the copy of a single file in a bucket.
async fn plan_file(
    client: &Client,
    file: &KeyRef,
    destination: &KeyRef,
) -> Result<Vec<PlannedCopy>, CommandError> {
    if is_folder(&file.key) {
        return Err(file.not_a_file_error(client).await);
    }
    let target = target_file(destination, base_name(&file.key))?;
    if target == *file {
        return Err(CommandError::Usage(
            "the source and the destination are the same file".into(),
        ));
    }

    let page = file.file(client).await?;
    let plan = page
        .objects
        .into_iter()
        .map(|object| PlannedCopy::of_object(&page.bucket.name, object, target.clone()))
        .collect();
    Ok(plan)
}

/// Plans to copy each file below `folder` to the same relative path below `target`. Fails if a copy
/// would be inside `folder`.
async fn plan_folder(
    client: &Client,
    folder: &KeyRef,
    target: &KeyRef,
) -> Result<Vec<PlannedCopy>, CommandError> {
    folder.refuse_ambiguity(client).await?;

    let prefix = folder.prefix();
    let mut pages = folder.recursive_pages();
    let mut plan = Vec::new();
    while let Some(page) = pages.next(client).await? {
        for object in page.read.objects {
            let relative_path = object.key.strip_prefix(&prefix).unwrap_or(&object.key);
            let to = KeyRef {
                bucket: target.bucket.clone(),
                key: target.prefix() + relative_path,
            };
            plan.push(PlannedCopy::of_object(&page.read.bucket.name, object, to));
        }
    }

    for PlannedCopy { to, .. } in &plan {
        if to.bucket == folder.bucket && to.key.starts_with(&prefix) {
            return Err(CommandError::Usage(printable(&format!(
                "{to} would be inside {folder} again; choose another destination"
            ))));
        }
    }
    Ok(plan)
}

/// Plans the copy of a file that is named by an id or a link. Only its current version can be
/// copied.
async fn plan_blob(
    client: &Client,
    name: &BlobName,
    destination: &KeyRef,
) -> Result<Vec<PlannedCopy>, CommandError> {
    let blob = resolve_in_own_network(client, name).await?;
    let Versions {
        winner, versions, ..
    } = client.json(&format!("/blobs/{}/versions", blob.id)).await?;
    // A version without a size is a deletion.
    let current = versions
        .into_iter()
        .find(|version| version.version == winner && version.size.is_some())
        .ok_or_else(|| CommandError::NotFound(format!("{} is deleted", blob.id)))?;

    let not_current = CommandError::Usage(
        "this is not the current version of one of your files; use `get` and `put`".into(),
    );
    if blob.version.is_some() {
        return Err(not_current);
    }

    // An object is copied by its path, which must still lead to this id.
    if let (Some(bucket), Some(key)) = (current.bucket, current.key) {
        let path = KeyRef { bucket, key };
        let page = match path.file(client).await {
            Ok(page) => page,
            // The file was moved or deleted. `Usage` means that a folder has its name now.
            Err(CommandError::NotFound(_) | CommandError::Usage(_)) => return Err(not_current),
            Err(error) => return Err(error),
        };
        let id = blob.id.to_string();
        if !page.objects.iter().any(|object| object.id == id) {
            return Err(not_current);
        }
        return plan_file(client, &path, destination).await;
    }

    // The blob is in no bucket. Ask for its entity tag, on which the copy is conditional.
    let head = client
        .perform(Method::HEAD, &format!("/blobs/{}", blob.id))
        .await?;
    Ok(vec![PlannedCopy {
        source: Source::Blob {
            id: blob.id,
            is_encrypted: current.encrypted,
        },
        etag: remote::header(&head, "etag").unwrap_or_default().to_owned(),
        size: current.size.unwrap_or_default(),
        created: String::new(),
        to: target_file(destination, &current.file_name.unwrap_or_default())?,
    }])
}

impl Copier<'_> {
    /// Decides whether `source` and `destination` are local or stored, and parses them. Fails for a
    /// move to or from this machine.
    async fn direction(&self, source: &str, destination: &str) -> Result<Direction, CommandError> {
        let CopyOptions {
            recursive,
            merge,
            force,
            ..
        } = self.options;
        let client = self.client;
        let sides = Sides { client, force };
        // If an existing folder were mistaken for a new name, `--force` would replace its files.
        let must_be_certain = recursive && force && !merge;
        let stored_destination =
            async || resolve_destination(client, bucket_path(destination)?, must_be_certain).await;
        let no_local_move = CommandError::Usage(
            "`mv` moves only stored files; to or from this machine, use `gossip-cdn cp`".into(),
        );
        let is_move = self.originals == Originals::Delete;

        let from = match sides.source(source, destination).await? {
            Side::Local(_) if is_move => return Err(no_local_move),
            Side::Local(from) => return Ok(Direction::Up(from, stored_destination().await?)),
            Side::Stored(from) => from,
        };
        match sides.destination(destination, source).await? {
            Side::Local(_) if is_move => Err(no_local_move),
            Side::Local(to) => Ok(Direction::Down(from, to)),
            Side::Stored(_) => Ok(Direction::Across(from, stored_destination().await?)),
        }
    }

    /// Fails if `cp -r` would put `source` inside `destination` only because that folder exists.
    /// POSIX `cp` nests the folder then, and the AWS CLI does not, so the user may expect either.
    ///
    /// The caller has found that the destination is a folder.
    async fn refuse_unclear_nesting(
        &self,
        source: &str,
        destination: &str,
        direction: &Direction,
    ) -> Result<(), CommandError> {
        let is_dots = |path: &str| matches!(base_name(path), "." | "..");
        let is_written_as_folder = match direction {
            Direction::Down(..) => destination.ends_with(is_separator) || is_dots(destination),
            Direction::Up(..) | Direction::Across(..) => is_folder(&bucket_path(destination)?.key),
        };
        let CopyOptions {
            recursive, merge, ..
        } = self.options;
        let means_contents = merge || is_dots(source);
        let is_move = self.originals == Originals::Delete;
        let is_clear = is_move || !recursive || means_contents || is_written_as_folder;
        if is_clear {
            return Ok(());
        }
        let is_file = match direction {
            Direction::Up(path, _) => !path.is_dir(),
            Direction::Down(stored, _) | Direction::Across(stored, _) => match stored {
                Operand::Blob(_) => true,
                Operand::Path(path) => path.file(self.client).await.is_ok(),
            },
        };
        if is_file {
            return Ok(());
        }
        Err(CommandError::Usage(printable(&format!(
            "nothing was copied, because {destination} exists. Write {source}/ to copy the files \
             directly into it, or {destination}/ to copy the folder with its name"
        ))))
    }

    /// Copies or moves a stored file or folder. Lists all files first.
    async fn copy_stored(&self, source: &Operand, destination: &KeyRef) -> Outcome {
        let Self {
            screen,
            client,
            options,
            ..
        } = *self;
        let plan = match source {
            Operand::Blob(name) => plan_blob(client, name, destination).await?,
            Operand::Path(path) if options.recursive => {
                let mut plan =
                    plan_recursively(screen, client, path, destination, options.merge).await?;
                plan.retain(|copy| !copy.count_if_excluded(path, self.exclusions));
                plan
            }
            Operand::Path(path) => plan_file(client, path, destination).await?,
        };
        self.perform_all(source, &plan).await
    }

    /// Copies or moves all planned files, several at a time. Prints the total even if an error ends
    /// the command early. After a move, names the links that stay with `source`.
    async fn perform_all(&self, source: &Operand, plan: &[PlannedCopy]) -> Outcome {
        let total_size = plan.iter().map(|copy| copy.size).sum();
        let bar = self.screen.bar("all files", Some(total_size));
        let mut results = stream::iter(plan)
            .map(|copy| async move { (copy, self.perform(copy).await) })
            .buffer_unordered(AT_ONCE);
        let mut tally = Tally::default();
        let mut total = Amount::default();
        let mut fatal_error = None;
        let mut moves = Vec::new();
        while let Some((copy, result)) = results.next().await {
            match result {
                Ok(size) => {
                    total.add(size);
                    bar.inc(size);
                    if self.originals == Originals::Delete
                        && let Source::Object(from) = &copy.source
                    {
                        moves.push(Move { from, to: &copy.to });
                    }
                }
                // `go_on` prints and records the error, and returns it only if it is fatal.
                Err(error) => fatal_error = tally.go_on(self.screen, Err(error)).err(),
            }
            if fatal_error.is_some() {
                break;
            }
        }

        bar.finish_and_clear();
        let verb = match self.originals {
            Originals::Keep if self.options.dry_run => "would copy",
            Originals::Keep => "copied",
            Originals::Delete if self.options.dry_run => "would move",
            Originals::Delete => "moved",
        };
        self.screen.note(&format!("{verb} {total}"));
        if let Some(error) = fatal_error {
            return Err(error);
        }
        if let Operand::Path(path) = source {
            moved_links::note(self.screen, self.client, path, &moves).await;
        }
        Ok(tally)
    }

    /// Copies or moves one file, and returns its size.
    async fn perform(&self, copy: &PlannedCopy) -> Result<u64, CommandError> {
        let from = match &copy.source {
            Source::Blob { id, .. } => id.to_string(),
            Source::Object(path) => path.to_string(),
        };
        self.ensure_copied(copy)
            .await
            .map_err(|error| error.about(&printable(&from)))?;
        if !self.options.dry_run && self.originals == Originals::Delete {
            self.delete_source(copy).await.map_err(|error| {
                error.about(&printable(&format!("{from} was copied, but not deleted")))
            })?;
        }

        report_copy(
            self.screen,
            self.options,
            &from,
            &copy.to.to_string(),
            copy.size,
        )?;
        Ok(copy.size)
    }

    /// Deletes the source of a move, if it still has the content that was copied.
    async fn delete_source(&self, copy: &PlannedCopy) -> Result<(), CommandError> {
        let route = match &copy.source {
            Source::Blob { id, .. } => format!("/blobs/{id}"),
            Source::Object(path) => path_of(&path.bucket, &path.key),
        };
        let send_delete = || {
            self.client
                .write(Method::DELETE, &route)
                .insert_header((header::IF_MATCH, copy.etag.as_str()))
                .send()
        };
        self.client.send_with_retries(send_delete).await?;
        Ok(())
    }

    /// Writes the copy, or accepts an equal file that is at the destination already. A dry run only
    /// checks that no other file is in the way.
    async fn ensure_copied(&self, copy: &PlannedCopy) -> Result<(), CommandError> {
        // Some S3 clients mark a folder with an empty object of its name. If the folder is copied
        // to the top of a bucket, that marker would get the empty key, so skip it.
        if copy.to.key.is_empty() {
            if copy.size > 0 {
                return Err(CommandError::Usage("this file would have no name".into()));
            }
            return Ok(());
        }
        self.targets.claim(&copy.to.to_string())?;
        if self.options.dry_run {
            self.check_destination(copy).await?;
            return Ok(());
        }
        if self.options.force && self.originals == Originals::Delete {
            // A forced write has no condition, so check that the destination is not the source of
            // a move in the opposite direction. The two moves could delete both files.
            self.check_destination(copy).await?;
        }

        let result = match &copy.source {
            Source::Object(path) => self.copy_object(path, copy).await,
            Source::Blob { id, is_encrypted } => self.copy_blob(*id, *is_encrypted, copy).await,
        };
        // The file in the way may be the copy that an interrupted run has made.
        let is_in_the_way = !self.options.force && matches!(result, Err(CommandError::Conflict(_)));
        if is_in_the_way && self.check_destination(copy).await? {
            return Ok(());
        }
        result
    }

    /// Compares the file at the destination of `copy` with its source.
    ///
    /// Returns `true` if it has the same content and can serve as the copy. Returns `false` if no
    /// file is visible there, or if `--force` may replace it. Fails with a conflict otherwise.
    async fn check_destination(&self, copy: &PlannedCopy) -> Result<bool, CommandError> {
        let page = match copy.to.file(self.client).await {
            Ok(page) => page,
            Err(CommandError::NotFound(_) | CommandError::Usage(_) | CommandError::Denied(_)) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        let equal_file = page
            .objects
            .iter()
            .find(|object| object.etag == copy.etag && object.size == copy.size);

        let problem = match equal_file {
            Some(_) if self.originals == Originals::Keep => return Ok(true),
            // A move accepts only a newer file, or else `mv a b` and `mv b a` could delete both.
            Some(file) if file.created > copy.created => return Ok(true),
            Some(_) => {
                "is an older file with the same content; keep it, and remove the source with \
                 `gossip-cdn rm`"
            }
            None if self.options.force => return Ok(false),
            None => "exists already; --force replaces it",
        };
        let message = format!("{} {problem}", copy.to);
        Err(CommandError::Conflict(printable(&message)))
    }

    /// Copies an object with S3's CopyObject, so that no bytes pass through the client.
    async fn copy_object(&self, source: &KeyRef, copy: &PlannedCopy) -> Result<(), CommandError> {
        let acl = self.acl_to_keep(source, &copy.to).await?;
        let escaped_source = escaped_path(&source.to_string());
        let response = with_retries(async || {
            let mut request = self
                .s3_request(Method::PUT, &copy.to, "")
                .insert_header(("x-amz-copy-source", escaped_source.as_str()))
                .insert_header(("x-amz-copy-source-if-match", copy.etag.as_str()));
            if let Some(acl) = acl {
                request = request.insert_header((OWN_ACL, acl));
            }
            if !self.options.force {
                request = request.insert_header((header::IF_NONE_MATCH, "*"));
            }
            remote::success("the node", copy.size, request.send_body("")).await
        })
        .await
        .map_err(command_error)?;
        confirm_copy(response).await
    }

    /// Copies a blob that is in no bucket, by streaming its download into an upload.
    async fn copy_blob(
        &self,
        id: BlobId,
        is_encrypted: bool,
        copy: &PlannedCopy,
    ) -> Result<(), CommandError> {
        let client = self.client;
        let request = client
            .read(&format!("/blobs/{id}"))
            .insert_header((header::IF_MATCH, copy.etag.as_str()));
        let download = client.success(request.send()).await?;

        let query = if is_encrypted { "?encrypt=true" } else { "" };
        let target = path_of(&copy.to.bucket, &copy.to.key) + query;
        let mut upload = client.write(Method::PUT, &target);
        for name in ["content-type", "repr-digest"] {
            if let Some(value) = remote::header(&download, name) {
                upload = upload.insert_header((name, value));
            }
        }
        if !self.options.force {
            upload = upload.insert_header((header::IF_NONE_MATCH, "*"));
        }

        let response = upload
            .send_stream(download)
            .await
            .map_err(|error| CommandError::of_send(&client.node, &error))?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(client.refusal(response).await)
        }
    }

    /// Reads the ACL of the object `from`, and returns the ACL that its copy gets, if any.
    /// `private` is always kept, and `public-read` only by a move within one bucket.
    async fn acl_to_keep(
        &self,
        from: &KeyRef,
        to: &KeyRef,
    ) -> Result<Option<&'static str>, CommandError> {
        let response = with_retries(async || {
            let request = self.s3_request(Method::GET, from, "?acl");
            remote::success("the node", 0, request.send()).await
        })
        .await
        .map_err(command_error)?;

        let is_rename = self.originals == Originals::Delete && from.bucket == to.bucket;
        let acl = match remote::header(&response, OWN_ACL) {
            Some("private") => Some("private"),
            Some("public-read") if is_rename => Some("public-read"),
            Some("public-read" | "none") => None,
            _ => {
                return Err(CommandError::Failed(format!(
                    "the response lacks {OWN_ACL}; upgrade the node, or check its proxy"
                )));
            }
        };
        // The connection is reused only if the body was read.
        collect(response).await?;
        Ok(acl)
    }

    /// Starts a request to the node's S3 API for `file`. `query` is empty or begins with `?`.
    fn s3_request(&self, method: Method, file: &KeyRef, query: &str) -> ClientRequest {
        let route = format!("/{}{query}", escaped_path(&file.to_string()));
        // This is one of the headers by which a node recognizes an S3 request.
        self.client
            .write(method, &route)
            .insert_header(("x-amz-user-agent", "cp"))
    }
}

/// Checks the body of a response to CopyObject. The status is not enough, because a long copy may
/// fail after the status was sent.
async fn confirm_copy(response: ClientResponse) -> Result<(), CommandError> {
    let body = collect(response).await?;
    let document = parse_xml(&body)?;
    let root = document.root_element();
    if root.has_tag_name("CopyObjectResult") {
        return Ok(());
    }
    let message = text_of(root, "Message").unwrap_or("the node has not confirmed the copy");
    Err(CommandError::Failed(printable(message)))
}

/// Converts an error of the node's S3 API, so that it gets the right exit code.
fn command_error(S3Error { status, text }: S3Error) -> CommandError {
    match status {
        None => CommandError::Unreachable(text),
        Some(StatusCode::GATEWAY_TIMEOUT) => CommandError::Undecided(text),
        Some(status) => CommandError::of_status(status, text),
    }
}
