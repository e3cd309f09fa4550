//! The `put` command: uploads files, folders or standard input, and prints a link for each new
//! blob.
//!
//! 1. Files are streamed in chunks of one megabyte, so memory use does not depend on their size. At
//!    most [`CONCURRENT_UPLOADS`] uploads run concurrently.
//! 2. Links are printed in the order in which the files were given. Each link is printed as soon as
//!    its own upload and all earlier uploads are done.
//! 3. The bytes are hashed while they are sent, and the result is compared with the hash that the
//!    node reports.
//! 4. A blob stores only the file's name, not its path. The path is printed next to the link on a
//!    terminal and in JSON output. When the output is piped, each line has only the link. A folder
//!    with files in subfolders is refused, because they would lose their places.
//!
//! With `--to`, files go into a bucket and keep their folders: see [`folder`].

pub(crate) mod copy;
mod folder;
#[cfg(feature = "thumbnails")]
mod thumbnail;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use awc::http::Method;
use clap::Args;
use futures_util::{StreamExt, stream};
use gossip_cdn_client::publish::is_hidden;
use gossip_cdn_client::put::{Content, Upload, Uploaded};
use gossip_cdn_schema::keys::path_of;
use gossip_cdn_schema::time::Span;
use serde::Deserialize;
use serde_json::Value;
use walkdir::{DirEntry, WalkDir};

use self::folder::FolderUpload;
use super::client::{Client, with_query};
use super::error::{CommandError, Tally};
use super::files::deletion::Consent;
use super::files::key_ref::{KeyRef, SCHEME};
use super::screen::{Screen, printable, stdout_is_terminal};
use super::{Connection, Outcome};

/// The maximum number of uploads in progress.
const CONCURRENT_UPLOADS: usize = 4;
/// Seconds that a node waits for copies by default.
const COPIES_TIMEOUT: u64 = 30;

/// Arguments of `put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// Files, folders (without their hidden files), or - for standard input
    ///
    /// A folder with subfolders needs --to. A blob's file name is the last component of its path.
    /// On a terminal the path is printed after each link, and --json includes it as "path"; piped
    /// output has only the links
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Upload into this folder of a bucket, and print one link. Files keep their paths relative to
    /// the given folders, and only changed files are sent
    #[arg(long, value_name = "BUCKET[/FOLDER]")]
    to: Option<KeyRef>,
    /// With --to: afterwards delete the files in that folder of the bucket that were not among the
    /// given ones. What was skipped, such as a symbolic link or a hidden file, is not deleted
    #[arg(long, requires = "to")]
    delete: bool,
    /// With --to: only list what would be uploaded, replaced and deleted
    #[arg(long, requires = "to")]
    dry_run: bool,
    /// With --to: do not ask before files are replaced or deleted. The command asks only if
    /// standard input is a terminal
    #[arg(long, requires = "to")]
    yes: bool,
    /// With --to: send no thumbnails with pictures. Every node stores every thumbnail, at up to 23
    /// KB each
    #[arg(long, requires = "to")]
    no_thumbnails: bool,
    /// Allow anyone to read the new blobs, or with --to all files in that folder of the bucket
    #[arg(long)]
    public: bool,
    /// Delete the new blobs after this time, such as 7d or 12h. In a bucket, use a lifecycle rule
    /// instead
    #[arg(long, value_name = "DURATION", conflicts_with = "to")]
    expires: Option<Span>,
    /// Wait until this many nodes have a durable copy of each blob [default: two, if another node
    /// is alive]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    copies: Option<u64>,
    /// Seconds to wait for --copies; replication continues after a timeout
    #[arg(long, value_name = "SECONDS", requires = "copies")]
    timeout: Option<u64>,
    /// File name of the blob [default: the last component of the path]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Also upload hidden files and folders, whose names begin with a dot, such as .env and .git
    #[arg(long)]
    hidden: bool,
    #[command(flatten)]
    connection: Connection,
}

/// A file to upload, or standard input.
#[derive(Debug, Clone, PartialEq, Eq)]
struct UploadSource {
    /// The path of the file; `None` for standard input.
    path: Option<PathBuf>,
    /// File name of the blob.
    name: Option<String>,
    /// The path relative to the folder that the user has named, or else the same as `name`.
    relative_path: Option<String>,
    /// The size that the file system states for a regular file. The content may differ.
    size: Option<u64>,
}

/// The fields that this command needs from a node's response to an upload.
#[derive(Deserialize)]
struct StoredBlob {
    url: String,
    /// When `url` expires, if it is a shared link.
    until: Option<String>,
    /// On how many nodes the blob is durable, if copies were requested.
    copies: Option<u64>,
}

impl StoredBlob {
    /// Fails if fewer nodes have the blob than `--copies` has asked for.
    fn check_copies(&self, options: &UploadOptions) -> Result<(), CommandError> {
        if let Some(copies) = self.copies
            && let Some(requested) = options.copies
            && copies < requested
        {
            return Err(CommandError::Failed(format!(
                "{} is stored on {copies} of {requested} nodes; it gets more copies when enough \
                 nodes are available",
                printable(&self.url)
            )));
        }
        Ok(())
    }
}

/// A finished upload.
struct FinishedUpload {
    /// The path of the file; `None` for standard input.
    path: Option<String>,
    blob: StoredBlob,
    /// The node's whole response, with the path added.
    json: Value,
}

/// The options that all uploads of a command share.
struct UploadOptions {
    /// The folder of a bucket that the uploads go to.
    to: Option<KeyRef>,
    is_public: bool,
    /// Whether an upload into a bucket may replace a file.
    may_replace: bool,
    #[cfg_attr(
        not(feature = "thumbnails"),
        expect(dead_code, reason = "this build decodes no pictures")
    )]
    has_thumbnails: bool,
    expires: Option<Span>,
    copies: Option<u64>,
    /// Seconds to wait for the copies.
    timeout: u64,
}

/// Chooses the entries of local folders that are uploaded, and remembers the others.
struct EntryFilter<'a> {
    screen: &'a Screen,
    includes_hidden: bool,
    /// How many hidden files and folders were skipped.
    hidden_count: Cell<u64>,
    /// The relative paths that were skipped because they are neither files nor folders.
    special_paths: RefCell<BTreeSet<String>>,
}

impl<'a> EntryFilter<'a> {
    fn new(screen: &'a Screen, includes_hidden: bool) -> Self {
        Self {
            screen,
            includes_hidden,
            hidden_count: Cell::new(0),
            special_paths: RefCell::default(),
        }
    }

    /// Says how many hidden files and folders were skipped, if any.
    fn note_hidden_files(&self) {
        let hidden_count = self.hidden_count.get();
        if hidden_count > 0 {
            self.screen.note(&format!(
                "skipped hidden files and folders: {hidden_count}; --hidden uploads them too"
            ));
        }
    }

    /// Returns whether to upload the file `entry`, or to descend into that folder.
    fn accepts(&self, entry: &DirEntry) -> bool {
        if !self.includes_hidden && is_hidden(entry) {
            self.hidden_count.update(|count| count + 1);
            return false;
        }
        let file_type = entry.file_type();
        if file_type.is_file() || file_type.is_dir() {
            return true;
        }

        // Symbolic links are not followed: they may lead out of the folder, or in circles.
        self.special_paths.borrow_mut().insert(relative_path(entry));
        let description = if file_type.is_symlink() {
            "a symbolic link"
        } else {
            "not a regular file"
        };
        let path = printable(&entry.path().to_string_lossy());
        self.screen
            .note(&format!("skipped {path}, which is {description}"));
        false
    }
}

/// Runs `put`: uploads each file as a new blob, or with `--to`, into a folder of a bucket.
pub(crate) async fn run(screen: &Screen, arguments: PutArgs) -> Outcome {
    let paths = &arguments.paths;
    let is_one_file = paths.len() == 1 && !paths[0].is_dir();
    if arguments.name.is_some() && !is_one_file {
        return Err(CommandError::Usage(
            "--name works with exactly one file".into(),
        ));
    }
    check_paths(paths)?;

    let client = arguments.connection.client().await?;
    let options = UploadOptions {
        has_thumbnails: arguments.to.is_some() && !arguments.no_thumbnails,
        to: arguments.to,
        is_public: arguments.public,
        may_replace: true,
        expires: arguments.expires,
        copies: arguments.copies,
        timeout: arguments.timeout.unwrap_or(COPIES_TIMEOUT),
    };

    let filter = EntryFilter::new(screen, arguments.hidden);
    let accepts = |entry: &DirEntry| filter.accepts(entry);
    let sources = paths
        .iter()
        .flat_map(|path| find_sources(path, arguments.name.as_deref(), &accepts));

    let tally = match &options.to {
        None => {
            let sources = Vec::from_iter(sources);
            check_no_subfolders(&sources)?;
            upload_as_blobs(screen, &client, &options, sources.into_iter()).await?
        }
        Some(to) => {
            // Walk all folders first, so that the filter has seen every special path.
            let sources = sources.collect::<Result<_, _>>()?;
            let upload = FolderUpload {
                screen,
                client: &client,
                options: &options,
                to,
                sources,
                skipped: filter.special_paths.take(),
                is_one_file,
                deletes: arguments.delete,
                includes_hidden: arguments.hidden,
                consent: Consent::of_flags(arguments.dry_run, arguments.yes),
            };
            upload.run().await?
        }
    };

    filter.note_hidden_files();
    Ok(tally)
}

/// Checks that all paths exist, and that at most one of them is standard input.
fn check_paths(paths: &[PathBuf]) -> Result<(), CommandError> {
    if paths.iter().filter(|path| is_standard_input(path)).count() > 1 {
        return Err(CommandError::Usage(
            "standard input (-) can be uploaded only once".into(),
        ));
    }
    for path in paths.iter().filter(|path| !is_standard_input(path)) {
        if path.to_string_lossy().starts_with(SCHEME) {
            return Err(CommandError::Usage(
                "`put` takes paths on this machine; name the bucket with --to, or use `cp`".into(),
            ));
        }
        std::fs::metadata(path).map_err(|error| CommandError::of_file("read", path, &error))?;
    }
    Ok(())
}

/// Fails if a source is in a subfolder, whose name a blob cannot keep.
fn check_no_subfolders(sources: &[Result<UploadSource, CommandError>]) -> Result<(), CommandError> {
    for source in sources.iter().flatten() {
        // Only in a subfolder is the relative path more than the name.
        if let Some(path) = &source.relative_path
            && source.relative_path != source.name
        {
            return Err(CommandError::Usage(printable(&format!(
                "nothing was uploaded, because {path} would lose its folder. Add `--to \
                 BUCKET/FOLDER` to keep the paths and get one link, or name the files themselves"
            ))));
        }
    }
    Ok(())
}

/// Uploads each source as a new blob, and prints its link. A failed upload is reported, and does
/// not stop the others unless the node is unreachable.
async fn upload_as_blobs(
    screen: &Screen,
    client: &Client,
    options: &UploadOptions,
    sources: impl Iterator<Item = Result<UploadSource, CommandError>>,
) -> Outcome {
    // If the node is unreachable, no further upload starts. Those in progress are still reported.
    let is_reachable = Cell::new(true);
    let sources = sources.take_while(|_| is_reachable.get());
    let mut uploads = stream::iter(sources)
        .map(|source| async move { upload_one(screen, client, options, &source?).await })
        .buffered(CONCURRENT_UPLOADS);

    let mut tally = Tally::default();
    let mut first_expiry = None;
    while let Some(result) = uploads.next().await {
        let upload = match result {
            Ok(upload) => upload,
            Err(error) => {
                if matches!(error, CommandError::Unreachable(_)) {
                    is_reachable.set(false);
                }
                screen.error(&error.to_string());
                tally.add(error);
                continue;
            }
        };
        print_link(screen, &upload)?;
        if let Err(error) = upload.blob.check_copies(options) {
            screen.error(&error.to_string());
            tally.add(error);
        }
        first_expiry = first_expiry.or(upload.blob.until);
    }

    if let Some(until) = first_expiry {
        screen.note(&format!(
            "the upload is private, and its link expires at {}; `gossip-cdn share` prints a new \
             link, and `put --public` one that does not expire",
            printable(&until)
        ));
    }
    Ok(tally)
}

/// Prints the link of an upload. On a terminal, the path of its file follows.
fn print_link(screen: &Screen, upload: &FinishedUpload) -> Result<(), CommandError> {
    let mut line = printable(&upload.blob.url);
    if let Some(path) = &upload.path
        && stdout_is_terminal()
    {
        line += &format!("  {}", printable(path));
    }
    screen.show(&upload.json, &line)
}

fn is_standard_input(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns what to upload for `path`: standard input, the file itself, or the files in that folder
/// and its subfolders, sorted by name. `name` replaces the name of a single file. The walk skips
/// each entry that `accepts` rejects.
fn find_sources<'a>(
    path: &Path,
    name: Option<&str>,
    accepts: &'a dyn Fn(&DirEntry) -> bool,
) -> Box<dyn Iterator<Item = Result<UploadSource, CommandError>> + 'a> {
    let name = name.map(str::to_owned);
    if is_standard_input(path) {
        let source = UploadSource {
            path: None,
            name: name.clone(),
            relative_path: name,
            size: None,
        };
        return Box::new(std::iter::once(Ok(source)));
    }
    if !path.is_dir() {
        let file_name = path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned());
        let name = name.or(file_name);
        return Box::new(std::iter::once(file_source(path, name.clone(), name)));
    }

    let entries = WalkDir::new(path)
        .min_depth(1)
        .sort_by_file_name()
        .into_iter()
        .filter_entry(accepts);
    Box::new(entries.filter_map(|entry| match entry {
        Ok(entry) if entry.file_type().is_dir() => None,
        Ok(entry) => {
            let name = entry.file_name().to_string_lossy().into_owned();
            Some(file_source(
                entry.path(),
                Some(name),
                Some(relative_path(&entry)),
            ))
        }
        Err(error) => Some(Err(CommandError::Failed(format!(
            "cannot read the folder: {error}"
        )))),
    }))
}

/// Returns the path of `entry` relative to the folder that the user has named.
fn relative_path(entry: &DirEntry) -> String {
    let root_length = entry.path().iter().count() - entry.depth();
    let path: PathBuf = entry.path().iter().skip(root_length).collect();
    path.to_string_lossy().into_owned()
}

/// Describes the file at `path` as a source, with its size if the file system knows that.
fn file_source(
    path: &Path,
    name: Option<String>,
    relative_path: Option<String>,
) -> Result<UploadSource, CommandError> {
    let metadata =
        std::fs::metadata(path).map_err(|error| CommandError::of_file("read", path, &error))?;
    // Files of /proc and of some mounts report the size 0, but have bytes.
    let is_size_known = metadata.is_file() && metadata.len() > 0;
    Ok(UploadSource {
        path: Some(path.into()),
        name,
        relative_path,
        size: is_size_known.then_some(metadata.len()),
    })
}

/// Uploads a source, with a progress bar. Tries again while the node is busy, if the source can be
/// read again.
async fn upload_one(
    screen: &Screen,
    client: &Client,
    options: &UploadOptions,
    source: &UploadSource,
) -> Result<FinishedUpload, CommandError> {
    let label = source.name.as_deref().unwrap_or("standard input");
    let bar = screen.bar(label, source.size);
    let progress = bar.clone();

    let (method, route) = route(options, source);
    let content = match &source.path {
        Some(path) => Content::File(path.clone()),
        None => Content::StandardInput,
    };
    let mut headers = thumbnail_headers(screen, options, source).await;
    if !options.may_replace {
        headers.push(("if-none-match", "*".to_owned()));
    }
    let upload = Upload {
        method,
        route,
        content,
        headers,
        wait: Duration::from_secs(options.timeout),
        progress: Rc::new(move |sent| progress.set_position(sent)),
    };
    let result = upload
        .send(client)
        .await
        .and_then(|uploaded| parse_response(screen, client, source, &uploaded));
    bar.finish_and_clear();

    result.map_err(|error| with_path(error, source))
}

/// Puts the path of `source` before the message of an error that may concern only this upload.
fn with_path(error: CommandError, source: &UploadSource) -> CommandError {
    match (&source.path, error) {
        (Some(path), CommandError::Failed(text)) => {
            CommandError::Failed(printable(&format!("{}: {text}", path.display())))
        }
        (Some(path), CommandError::Undecided(text)) => {
            CommandError::Undecided(printable(&format!("{}: {text}", path.display())))
        }
        (_, error) => error,
    }
}

/// Returns the headers that carry the thumbnail of a picture, or no headers if this upload gets no
/// thumbnail. A damaged picture is uploaded without one.
#[cfg_attr(
    not(feature = "thumbnails"),
    expect(unused_variables, reason = "this build decodes no pictures")
)]
async fn thumbnail_headers(
    screen: &Screen,
    options: &UploadOptions,
    source: &UploadSource,
) -> Vec<(&'static str, String)> {
    #[cfg(feature = "thumbnails")]
    if options.has_thumbnails
        && let Some(path) = &source.path
    {
        match thumbnail::headers(path.clone()).await {
            Ok(headers) => return headers,
            Err(error) => {
                let warning = format!("{} gets no thumbnail: {error}", path.display());
                screen.note(&printable(&warning));
            }
        }
    }
    Vec::new()
}

/// Returns the HTTP method of an upload, and its path with the query.
fn route(options: &UploadOptions, source: &UploadSource) -> (Method, String) {
    // In a bucket, `--public` applies to the folder, and not to each file.
    let is_public_blob = options.is_public && options.to.is_none();
    let expires = options
        .expires
        .map(|Span(duration)| format!("{}s", duration.as_secs()));
    let mut query = vec![
        ("name", source.name.clone()),
        ("public", is_public_blob.then(|| "true".to_owned())),
        ("expires", expires),
    ];
    if let Some(copies) = options.copies {
        query.push(("copies", Some(copies.to_string())));
        query.push(("timeout", Some(options.timeout.to_string())));
    }

    if let Some(folder) = &options.to
        && let Some(relative_path) = &source.relative_path
    {
        let key = folder.prefix() + relative_path;
        (
            Method::PUT,
            with_query(&path_of(&folder.bucket, &key), &query),
        )
    } else {
        (Method::POST, with_query("/blobs", &query))
    }
}

/// Parses the node's response to the upload of `source`. Warns if the file grew during the upload.
fn parse_response(
    screen: &Screen,
    client: &Client,
    source: &UploadSource,
    uploaded: &Uploaded,
) -> Result<FinishedUpload, CommandError> {
    let blob: StoredBlob = client.parse(&uploaded.body)?;
    let path = source
        .path
        .as_ref()
        .map(|path| path.to_string_lossy().into_owned());
    if uploaded.has_grown
        && let Some(path) = &path
    {
        screen.note(&format!(
            "{} grew while it was read; the bytes that were added were not uploaded",
            printable(path)
        ));
    }

    let mut json: Value = client.parse(&uploaded.body)?;
    if let Some(fields) = json.as_object_mut() {
        fields.insert("path".into(), path.clone().into());
    }
    Ok(FinishedUpload { path, blob, json })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_its_files_named_without_it() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("b/c")).unwrap();
        std::fs::create_dir(folder.path().join(".git")).unwrap();
        for (name, bytes) in [
            ("b/c/deep.txt", "12345"),
            ("b/x", "1"),
            ("a", ""),
            (".git/x", "1"),
        ] {
            std::fs::write(folder.path().join(name), bytes).unwrap();
        }
        let found: Vec<_> = find_sources(folder.path(), None, &|entry| !is_hidden(entry))
            .map(|source| source.map(|source| (source.name.unwrap(), source.size)))
            .collect();
        assert_eq!(
            found,
            [
                Ok(("a".into(), None)),
                Ok(("deep.txt".into(), Some(5))),
                Ok(("x".into(), Some(1)))
            ]
        );
    }
}
