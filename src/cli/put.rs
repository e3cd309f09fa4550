//! The `put` command: uploads files, folders or standard input, and prints a link for each new
//! blob.
//!
//! 1. Files are streamed in chunks of one megabyte, so memory use does not depend on their size. At
//!    most [`AT_ONCE`] uploads run concurrently.
//! 2. Links are printed in the order in which the files were given. Each link is printed as soon as
//!    its own upload and all earlier uploads are done.
//! 3. The bytes are hashed while they are sent, and the result is compared with the hash that the
//!    node reports.
//! 4. A blob stores only the file's name, not its path. The path is printed next to the link on a
//!    terminal and in JSON output. When the output is piped, each line has only the link.
//!
//! With `--to`, files go into a bucket and keep their folders: see [`folder`].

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
use super::files::key_ref::KeyRef;
use super::screen::{Screen, is_watched, printable};
use super::{Connection, Outcome};

/// Uploads in progress at the same time.
const AT_ONCE: usize = 4;
/// Seconds that a node waits for copies by default.
const COPIES_TIMEOUT: u64 = 30;

/// Arguments of `put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// Files, folders (uploaded recursively, except hidden files), or - for standard input
    ///
    /// A blob's file name is the last component of its path. On a terminal the path is printed
    /// after each link, and --json includes it as "path"; piped output has only the links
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
    /// Do not ask before --delete deletes files. The command asks only if standard input is a
    /// terminal
    #[arg(long, requires = "delete")]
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

/// Something to upload.
#[derive(Debug, Clone, PartialEq, Eq)]
struct UploadSource {
    /// `None` is standard input.
    path: Option<PathBuf>,
    /// File name of the blob.
    name: Option<String>,
    /// Its path below the folder that the user named, or else its name.
    below: Option<String>,
    /// The size that the file system states for a regular file. The content may differ.
    size: Option<u64>,
}

/// The part of a node's answer to an upload that is needed here.
#[derive(Deserialize)]
struct Stored {
    url: String,
    /// When `url` expires, if it is a shared link.
    until: Option<String>,
    /// On how many nodes it is durable, if copies were requested.
    copies: Option<u64>,
}

impl Stored {
    /// The fault to report if fewer nodes have it than were asked for.
    fn lacks_copies(&self, order: &UploadOrder) -> Option<CommandError> {
        let (copies, wanted) = self
            .copies
            .zip(order.copies)
            .filter(|(copies, wanted)| copies < wanted)?;
        Some(CommandError::Failed(format!(
            "{} is stored on {copies} of {wanted} nodes; it gets more copies when enough nodes \
             are available",
            printable(&self.url)
        )))
    }
}

/// A finished upload.
struct Done {
    /// The path of the file; `None` for standard input.
    path: Option<String>,
    stored: Stored,
    /// The node's description as it came, with the path added.
    raw: Value,
}

/// The options that all uploads of a command share.
struct UploadOrder {
    /// The folder of a bucket that the uploads go to.
    to: Option<KeyRef>,
    is_public: bool,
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

pub(crate) async fn run(screen: &Screen, arguments: PutArgs) -> Outcome {
    let PutArgs {
        paths,
        to,
        delete,
        dry_run,
        yes,
        no_thumbnails,
        public,
        expires,
        copies,
        timeout,
        name,
        hidden,
        connection,
    } = arguments;
    if name.is_some() && (paths.len() != 1 || paths[0].is_dir()) {
        return Err(CommandError::Usage(
            "--name works with exactly one file".into(),
        ));
    }
    if paths.iter().filter(|path| is_standard_input(path)).count() > 1 {
        return Err(CommandError::Usage(
            "standard input (-) can be uploaded only once".into(),
        ));
    }
    for path in paths.iter().filter(|path| !is_standard_input(path)) {
        std::fs::metadata(path).map_err(|error| CommandError::of_file("read", path, &error))?;
    }
    let client = connection.client().await?;
    let has_thumbnails = to.is_some() && !no_thumbnails;
    let order = UploadOrder {
        to,
        is_public: public,
        has_thumbnails,
        expires,
        copies,
        timeout: timeout.unwrap_or(COPIES_TIMEOUT),
    };
    let hidden_ones = Cell::new(0);
    let skipped = RefCell::new(BTreeSet::new());
    let wanted = |entry: &DirEntry| {
        let kind = entry.file_type();
        let is_hidden = !hidden && is_hidden(entry);
        hidden_ones.set(hidden_ones.get() + u64::from(is_hidden));
        // Links are not followed: they may lead out of the folder, or in circles.
        let is_special = !kind.is_file() && !kind.is_dir();
        if is_special && !is_hidden {
            skipped.borrow_mut().insert(path_below_root(entry));
            let what = if kind.is_symlink() {
                "a symbolic link"
            } else {
                "not a regular file"
            };
            screen.note(&format!(
                "skipped {}, which is {what}",
                printable(&entry.path().to_string_lossy())
            ));
        }
        !is_hidden && !is_special
    };
    let sources = paths
        .iter()
        .flat_map(|path| sources(path, name.as_deref(), &wanted));
    let tally = match &order.to {
        None => upload_each(screen, &client, &order, sources).await?,
        Some(to) => {
            let sources = sources.collect::<Result<_, _>>()?;
            let is_one_file = paths.len() == 1 && !paths[0].is_dir();
            let consent = Consent::of_flags(dry_run, yes);
            let upload = FolderUpload {
                to,
                sources,
                skipped: skipped.take(),
                is_one_file,
                deletes: delete,
                has_hidden: hidden,
                consent,
            };
            upload.run(screen, &client, &order).await?
        }
    };
    if hidden_ones.get() > 0 {
        screen.note(&format!(
            "skipped hidden files and folders: {}; --hidden uploads them too",
            hidden_ones.get()
        ));
    }
    Ok(tally)
}

/// Makes a blob of each source, and prints its link.
async fn upload_each(
    screen: &Screen,
    client: &Client,
    order: &UploadOrder,
    sources: impl Iterator<Item = Result<UploadSource, CommandError>>,
) -> Outcome {
    // If the node is unreachable, no further upload starts. Those in progress are still reported.
    let reachable = Cell::new(true);
    let sources = sources.take_while(|_| reachable.get());
    let mut uploads = stream::iter(sources)
        .map(|source| upload_one(screen, client, order, source))
        .buffered(AT_ONCE);
    let mut tally = Tally::default();
    let mut expiry = None;
    while let Some(done) = uploads.next().await {
        match done {
            Ok(Done { path, stored, raw }) => {
                let link = printable(&stored.url);
                match path {
                    Some(path) if is_watched() => {
                        screen.show(&raw, &format!("{link}  {}", printable(&path)))?
                    }
                    Some(_) | None => screen.show(&raw, &link)?,
                }
                expiry = expiry.or_else(|| stored.until.clone());
                if let Some(missing) = stored.lacks_copies(order) {
                    screen.note(&missing.to_string());
                    tally.add(missing);
                }
            }
            Err(error) => {
                reachable.set(reachable.get() && !matches!(error, CommandError::Unreachable(_)));
                screen.note(&error.to_string());
                tally.add(error);
            }
        }
    }
    if let Some(until) = expiry {
        screen.note(&format!(
            "the upload is private, and its link expires at {}; `gossip-cdn share` prints a new \
             link, and `put --public` one that does not expire",
            printable(&until)
        ));
    }
    Ok(tally)
}

fn is_standard_input(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// What to upload at `path`: the file itself, or the `wanted` files in the folder in the order of
/// their names.
fn sources<'a>(
    path: &Path,
    name: Option<&str>,
    wanted: &'a dyn Fn(&DirEntry) -> bool,
) -> Box<dyn Iterator<Item = Result<UploadSource, CommandError>> + 'a> {
    if is_standard_input(path) {
        return Box::new(std::iter::once(Ok(UploadSource {
            path: None,
            name: name.map(Into::into),
            below: name.map(Into::into),
            size: None,
        })));
    }
    if !path.is_dir() {
        let name = name.map(Into::into).or_else(|| {
            path.file_name()
                .map(|name| name.to_string_lossy().into_owned())
        });
        return Box::new(std::iter::once(file_source(path, name.clone(), name)));
    }
    let entries = WalkDir::new(path)
        .min_depth(1)
        .sort_by_file_name()
        .into_iter()
        .filter_entry(wanted);
    let files =
        entries.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.file_type().is_dir()));
    Box::new(files.map(|entry| {
        let entry = entry
            .map_err(|error| CommandError::Failed(format!("cannot read the folder: {error}")))?;
        file_source(
            entry.path(),
            Some(entry.file_name().to_string_lossy().into_owned()),
            Some(path_below_root(&entry)),
        )
    }))
}

/// The path of an entry below the folder that the user has named.
fn path_below_root(entry: &DirEntry) -> String {
    let above = entry.path().iter().count() - entry.depth();
    PathBuf::from_iter(entry.path().iter().skip(above))
        .to_string_lossy()
        .into_owned()
}

fn file_source(
    path: &Path,
    name: Option<String>,
    below: Option<String>,
) -> Result<UploadSource, CommandError> {
    let metadata =
        std::fs::metadata(path).map_err(|error| CommandError::of_file("read", path, &error))?;
    // Files of /proc and of some mounts report the size 0, but have bytes.
    let size = Some(metadata.len()).filter(|size| metadata.is_file() && *size > 0);
    Ok(UploadSource {
        path: Some(path.into()),
        name,
        below,
        size,
    })
}

/// Uploads a source. Tries again while the node is busy, if the source can be read again.
async fn upload_one(
    screen: &Screen,
    client: &Client,
    order: &UploadOrder,
    source: Result<UploadSource, CommandError>,
) -> Result<Done, CommandError> {
    let source = source?;
    let bar = screen.bar(
        source.name.as_deref().unwrap_or("standard input"),
        source.size,
    );
    let (method, route) = route(order, &source);
    let progress = bar.clone();
    let upload = Upload {
        method,
        route,
        content: source
            .path
            .clone()
            .map_or(Content::StandardInput, Content::File),
        headers: thumbnail_headers(screen, order, &source).await,
        wait: Duration::from_secs(order.timeout),
        progress: Rc::new(move |sent| progress.set_position(sent)),
    };
    let outcome = upload
        .send(client)
        .await
        .and_then(|uploaded| finish(screen, client, &source, &uploaded));
    bar.finish_and_clear();
    outcome.map_err(|error| match (&source.path, error) {
        (Some(path), CommandError::Failed(text)) => {
            CommandError::Failed(format!("{}: {text}", path.display()))
        }
        (Some(path), CommandError::Undecided(text)) => {
            CommandError::Undecided(format!("{}: {text}", path.display()))
        }
        (_, error) => error,
    })
}

/// The headers with the thumbnail of a picture, if this upload gets one. A damaged picture is
/// uploaded without it.
#[cfg_attr(
    not(feature = "thumbnails"),
    expect(unused_variables, reason = "this build decodes no pictures")
)]
async fn thumbnail_headers(
    screen: &Screen,
    order: &UploadOrder,
    source: &UploadSource,
) -> Vec<(&'static str, String)> {
    #[cfg(feature = "thumbnails")]
    if let Some(path) = source.path.as_ref().filter(|_| order.has_thumbnails) {
        let report = |error: &_| {
            screen.note(&printable(&format!(
                "{} gets no thumbnail: {error}",
                path.display()
            )))
        };
        return thumbnail::headers(path.clone())
            .await
            .inspect_err(report)
            .unwrap_or_default();
    }
    Vec::new()
}

/// The method and the path of an upload.
fn route(order: &UploadOrder, source: &UploadSource) -> (Method, String) {
    let query = [
        ("name", source.name.clone()),
        (
            "public",
            (order.is_public && order.to.is_none()).then(|| "true".to_owned()),
        ),
        (
            "expires",
            order
                .expires
                .map(|Span(span)| format!("{}s", span.as_secs())),
        ),
        ("copies", order.copies.map(|copies| copies.to_string())),
        ("timeout", order.copies.map(|_| order.timeout.to_string())),
    ];
    let (method, path) = match order.to.as_ref().zip(source.below.as_ref()) {
        Some((to, below)) => (Method::PUT, path_of(&to.bucket, &(to.prefix() + below))),
        None => (Method::POST, "/blobs".to_owned()),
    };
    (method, with_query(&path, &query))
}

/// Reads the node's description of what it stored.
fn finish(
    screen: &Screen,
    client: &Client,
    source: &UploadSource,
    uploaded: &Uploaded,
) -> Result<Done, CommandError> {
    let stored: Stored = client.parse(&uploaded.body)?;
    let path = source
        .path
        .as_ref()
        .map(|path| path.to_string_lossy().into_owned());
    if let Some(path) = path.as_ref().filter(|_| uploaded.has_grown) {
        screen.note(&format!(
            "{} grew while it was read; the bytes that were added were not uploaded",
            printable(path)
        ));
    }
    let mut raw: Value = client.parse(&uploaded.body)?;
    if let Some(members) = raw.as_object_mut() {
        members.insert("path".into(), path.clone().into());
    }
    Ok(Done { path, stored, raw })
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
        let found: Vec<_> = sources(folder.path(), None, &|entry| !is_hidden(entry))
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
