//! The `get` and `cat` commands: download blobs, verify them, and resume interrupted downloads.
//!
//! With `-o DIR/`, the file name comes from whoever uploaded the blob. Such a download never
//! overwrites a different file with the same name. It adds the blob's id to the name instead.

pub(crate) mod copy;
pub(crate) mod folder;

use std::io;
use std::path::{Path, PathBuf, is_separator};

use clap::Args;
use gossip_cdn_client::get::{self, DownloadError, Progress, WantedBlob, describe, holds};
use gossip_cdn_platform::process::Output;
use gossip_cdn_schema::keys::{base_name, is_folder};
use serde_json::json;

use super::address::{BlobName, BlobRef};
use super::client::Client;
use super::credentials::Staleness;
use super::credentials::clients_at;
use super::error::{CommandError, Tally};
use super::files::Operand;
use super::files::key_ref::{KeyRef, SCHEME};
use super::screen::{Screen, printable, stdout_is_terminal};
use super::{Connection, NodeUrl, Outcome};

/// Most attempts, if the blob is replaced during each of them.
const MAX_ATTEMPTS: usize = 3;
/// Longest file name taken from a node, in bytes: file systems stop at 255, and `.part` and an id
/// must fit too.
const NAME_MAX: usize = 200;
/// Longest extension that a long name keeps, with its dot.
const EXTENSION_MAX: usize = 20;

/// Arguments of `get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// Files to download, or folders of buckets with a final /
    #[arg(required = true, value_name = "ID|LINK|BUCKET/PATH")]
    sources: Vec<Operand>,
    /// Output file or folder, or - for standard output (the default). A path that ends in / is
    /// created as a folder
    #[arg(short, long, value_name = "FILE|DIR")]
    output: Option<PathBuf>,
    /// Download from these nodes in parallel (comma-separated). Each gets the key that `login`
    /// saved for it
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    from: Vec<NodeUrl>,
    #[command(flatten)]
    staleness: Staleness,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `cat`.
#[derive(Debug, Args)]
pub struct CatArgs {
    /// Files to print, one after the other
    #[arg(required = true, value_name = "BUCKET/PATH|ID|LINK")]
    files: Vec<Operand>,
    #[command(flatten)]
    staleness: Staleness,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `cat`: writes files to standard output. Stops at the first error.
pub(crate) async fn cat(screen: &Screen, arguments: CatArgs) -> Outcome {
    for file in arguments.files {
        let connection = arguments.connection.clone();
        let (client, name) = file
            .into_reader(connection, arguments.staleness.stale)
            .await?;
        let chosen_nodes = &[];
        let output = Destination::StandardOutput;
        download_blob(screen, &client, chosen_nodes, &name, &output).await?;
    }
    Ok(Tally::default())
}

/// Where the bytes go.
#[derive(Debug, PartialEq, Eq)]
enum Destination {
    StandardOutput,
    /// A device or pipe, which is written directly, without a part file.
    Device(PathBuf),
    File(PathBuf),
    /// A folder, in which the file gets the blob's own name.
    Folder(PathBuf),
}

/// Runs `get`. Downloads the folders first, and then the single files. An error for one file is
/// reported, and the other files are still downloaded.
pub(crate) async fn run(screen: &Screen, arguments: GetArgs) -> Outcome {
    let GetArgs {
        sources,
        output,
        from,
        staleness,
        connection,
    } = arguments;
    let mut blobs = Vec::new();
    let mut files = Vec::new();
    let mut folders = Vec::new();
    for source in sources {
        match source {
            Operand::Blob(name) => blobs.push(name),
            Operand::Path(path) if is_folder(&path.key) => folders.push(path),
            Operand::Path(path) => files.push(path),
        }
    }
    let destination = resolve_output(output, blobs.len() + files.len())?;

    // Links may need no key, but a BUCKET/PATH is always looked up at the connection's node.
    let client = if folders.is_empty() && files.is_empty() {
        connection.reader(&blobs, &from).await?
    } else {
        connection.client().await?
    };
    let client = client.with_stale_reads(staleness.stale);
    let chosen_nodes = clients_at(&client, &from)?;
    let nodes = if chosen_nodes.is_empty() {
        std::slice::from_ref(&client)
    } else {
        chosen_nodes.as_slice()
    };

    let mut tally = Tally::default();
    for folder in &folders {
        let Destination::Folder(output) = &destination else {
            return Err(CommandError::Usage(
                "downloading a folder requires an output folder: use -o DIR/".into(),
            ));
        };
        folder::download(screen, &client, nodes, folder, output, &mut tally).await?;
    }
    let blobs = blobs.into_iter().map(|name| (name, None));
    let files = files
        .iter()
        .map(|path| (path.blob_name(&client), Some(path)));
    for (name, path) in blobs.chain(files) {
        if let Some(path) = path
            && let Destination::Folder(output) = &destination
            && let Some(saved) =
                download_with_exact_name(screen, &client, nodes, path, output).await
        {
            print_path(screen, &saved)?;
            continue;
        }
        match download_blob(screen, &client, &chosen_nodes, &name, &destination).await {
            Ok(()) => {}
            Err(CommandError::ReaderGone) => return Err(CommandError::ReaderGone),
            Err(error) => {
                screen.error(&error.to_string());
                tally.add(error);
            }
        }
    }
    Ok(tally)
}

/// Downloads `file` into the folder `output` under the exact name that the user has typed, and
/// returns its path. The usual download would replace a name such as `.env` with [`safe_name`],
/// because it does not trust the uploader.
///
/// Returns `None` if the name is safe as it is, or if this download fails. The caller then uses the
/// usual download.
async fn download_with_exact_name(
    screen: &Screen,
    client: &Client,
    nodes: &[Client],
    file: &KeyRef,
    output: &Path,
) -> Option<PathBuf> {
    let name = base_name(&file.key);
    if safe_name(name).is_some_and(|safe| safe == name) {
        return None;
    }
    let blob = client.resolve(&file.blob_name(client)).await.ok()?;
    let saved = folder::download_below(screen, nodes, &blob, output, name).await;
    saved.ok()
}

/// Interprets the value of `--output` for a download of `blob_count` blobs. If the value ends in a
/// slash, creates that folder.
fn resolve_output(output: Option<PathBuf>, blob_count: usize) -> Result<Destination, CommandError> {
    match output {
        Some(path) if path.to_string_lossy().starts_with(SCHEME) => Err(CommandError::Usage(
            "-o names a path on this machine; `gossip-cdn cp` copies into a bucket".into(),
        )),
        Some(path) if path.to_string_lossy().ends_with(is_separator) => {
            std::fs::create_dir_all(&path)
                .map_err(|error| CommandError::of_file("create", &path, &error))?;
            Ok(Destination::Folder(path))
        }
        Some(path) if path.is_dir() => Ok(Destination::Folder(path)),
        _ if blob_count > 1 => Err(CommandError::Usage(
            "downloading several blobs requires an output folder: use -o DIR/".into(),
        )),
        None => Ok(Destination::StandardOutput),
        Some(path) if path.as_os_str() == "-" => Ok(Destination::StandardOutput),
        // A symbolic link is followed, so that its target is replaced and not the link itself.
        Some(path) if path.is_file() => Ok(Destination::File(path.canonicalize().unwrap_or(path))),
        Some(path) if path.exists() => Ok(Destination::Device(path)),
        Some(path) => Ok(Destination::File(path)),
    }
}

/// Downloads one blob, and starts over if it is replaced meanwhile. Reads from `chosen_nodes`, or
/// if there are none, from the node in the blob's link or from the node of `client`.
async fn download_blob(
    screen: &Screen,
    client: &Client,
    chosen_nodes: &[Client],
    name: &BlobName,
    destination: &Destination,
) -> Result<(), CommandError> {
    let blob = client.resolve(name).await?;
    let nodes: Vec<Client> = if chosen_nodes.is_empty() {
        vec![client.for_blob(&blob)]
    } else {
        chosen_nodes
            .iter()
            .map(|node| node.clone().sharing(&blob))
            .collect()
    };

    for _ in 0..MAX_ATTEMPTS {
        match try_download(screen, &nodes, &blob, destination).await {
            Ok(()) => return Ok(()),
            Err(DownloadError::Failed(error)) => return Err(error),
            Err(DownloadError::Changed) => screen.note(&format!(
                "{} was replaced during the download; starting over",
                blob.id
            )),
        }
    }
    Err(CommandError::Conflict(format!(
        "{} keeps being replaced during the download; add ?version= to its link to request a \
         specific version",
        blob.id
    )))
}

/// Makes one attempt to download a blob to `destination`.
async fn try_download(
    screen: &Screen,
    nodes: &[Client],
    blob: &BlobRef,
    destination: &Destination,
) -> Result<(), DownloadError> {
    let wanted = describe(nodes, blob).await?;
    match destination {
        Destination::StandardOutput => {
            check_standard_output(screen, blob, &wanted.media_type)?;
            download_to_writer(screen, nodes, &wanted, Output::Standard.open()).await?;
        }
        Destination::Device(path) => {
            let device = std::fs::OpenOptions::new()
                .write(true)
                .open(path)
                .map_err(|error| CommandError::of_file("write", path, &error))?;
            download_to_writer(screen, nodes, &wanted, Box::new(device)).await?;
        }
        Destination::File(path) => {
            download_to_file(screen, nodes, &wanted, path).await?;
            screen.show(&json!({ "path": path.display().to_string() }), "")?;
        }
        Destination::Folder(folder) => {
            let path = choose_path(folder, &wanted)?;
            download_to_file(screen, nodes, &wanted, &path).await?;
            print_path(screen, &path)?;
        }
    }
    Ok(())
}

/// Fails if a blob of this media type must not be written to standard output.
fn check_standard_output(
    screen: &Screen,
    blob: &BlobRef,
    media_type: &str,
) -> Result<(), CommandError> {
    if screen.is_json {
        return Err(CommandError::Usage(
            "--json needs `get` with -o, because standard output would carry the file".into(),
        ));
    }
    let is_text = media_type.starts_with("text/") || media_type.starts_with("application/json");
    if stdout_is_terminal() && !is_text {
        return Err(CommandError::Usage(format!(
            "{} is not text and would garble the terminal: redirect the output, or use `get` with \
             -o FILE, or with -o . to save it under its own name",
            blob.id
        )));
    }
    Ok(())
}

/// Prints the path of a downloaded file.
fn print_path(screen: &Screen, path: &Path) -> Result<(), CommandError> {
    let text = path.display().to_string();
    screen.show(&json!({ "path": text }), &printable(&text))
}

/// Runs `download`, and passes it a callback that shows its progress on the screen.
async fn with_progress_bar<T>(
    screen: &Screen,
    wanted: &WantedBlob,
    download: impl AsyncFnOnce(&dyn Fn(Progress)) -> T,
) -> T {
    let title = wanted
        .file_name
        .clone()
        .unwrap_or_else(|| wanted.id.to_string());
    let bar = screen.bar(&title, Some(wanted.extent.size));
    let outcome = download(&|progress| match progress {
        Progress::At(position) => bar.set_position(position),
        Progress::AlreadyComplete(path) => {
            screen.note(&format!("{} is already complete", path.display()))
        }
        Progress::StartingOver(path) => {
            screen.note(&format!(
                "the partial download of {} does not match the blob; starting over",
                path.display()
            ));
        }
    })
    .await;
    bar.finish_and_clear();
    outcome
}

/// Streams a blob into `output`, with a progress bar.
async fn download_to_writer(
    screen: &Screen,
    nodes: &[Client],
    wanted: &WantedBlob,
    output: Box<dyn io::Write>,
) -> Result<(), DownloadError> {
    with_progress_bar(screen, wanted, async |progress| {
        get::through(nodes, wanted, output, progress).await
    })
    .await
}

/// Downloads a blob into the file `target`, with a progress bar. Resumes an interrupted download.
async fn download_to_file(
    screen: &Screen,
    nodes: &[Client],
    wanted: &WantedBlob,
    target: &Path,
) -> Result<(), DownloadError> {
    with_progress_bar(screen, wanted, async |progress| {
        get::into_file(nodes, wanted, target, progress).await
    })
    .await
}

/// Chooses a path in `folder` for a blob, so that no different file is overwritten.
///
/// Uses `NAME`, or else `ID-NAME`, if that path is free or has the blob already. Otherwise uses
/// `ID-HASH-NAME`. A blob without a safe name gets `ID` or `ID-HASH`.
fn choose_path(folder: &Path, wanted: &WantedBlob) -> Result<PathBuf, CommandError> {
    let mut candidates = Vec::new();
    let mut suffix = String::new();
    if let Some(name) = wanted.file_name.as_deref().and_then(safe_name) {
        candidates.push(folder.join(&name));
        suffix = format!("-{name}");
    }
    candidates.push(folder.join(format!("{}{suffix}", wanted.id)));

    for path in candidates {
        if !path.exists() || holds(&path, wanted)? {
            return Ok(path);
        }
    }
    let short_hash: String = wanted.extent.hash.to_string().chars().take(16).collect();
    Ok(folder.join(format!("{}-{short_hash}{suffix}", wanted.id)))
}

/// Turns an untrusted name into a safe file name, using only its last path segment. Returns `None`
/// if that segment is empty, begins with a dot, or has spaces around it.
fn safe_name(name: &str) -> Option<String> {
    let last_segment = name.rsplit(['/', '\\']).next().unwrap_or_default();
    let mut clean = printable(last_segment).replace(char::REPLACEMENT_CHARACTER, "_");
    // Programs would take such a name for an option.
    if clean.starts_with('-') {
        clean.insert(0, '_');
    }
    if clean.is_empty() || clean.starts_with('.') || clean.trim() != clean {
        return None;
    }
    Some(shorten(&clean))
}

/// Cuts a file name to [`NAME_MAX`] bytes. Keeps its extension, unless that is too long.
fn shorten(name: &str) -> String {
    let (stem, extension) = match name.rfind('.') {
        Some(dot) if name.len() - dot <= EXTENSION_MAX => name.split_at(dot),
        Some(_) | None => (name, ""),
    };
    let stem_length = stem.floor_char_boundary(NAME_MAX - extension.len());
    let (short_stem, _) = stem.split_at(stem_length);
    format!("{short_stem}{extension}")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ID: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";

    fn wanted() -> WantedBlob {
        let id = ID.parse().unwrap();
        let extent = gossip_cdn_model::Block {
            hash: gossip_cdn_model::ContentHash::of(b"abc"),
            size: 3,
        }
        .into();
        WantedBlob {
            id,
            version: None,
            etag: String::new(),
            extent,
            media_type: String::new(),
            file_name: None,
        }
    }

    #[test]
    fn several_blobs_need_a_folder() {
        let folder = tempfile::tempdir().unwrap();
        assert!(resolve_output(Some(folder.path().into()), 2).is_ok());
        assert_matches!(resolve_output(None, 2), Err(CommandError::Usage(_)));
        assert_matches!(
            resolve_output(Some(folder.path().join("new")), 2),
            Err(CommandError::Usage(_))
        );
        assert!(
            resolve_output(Some(folder.path().join("new/")), 2).is_ok()
                && folder.path().join("new").is_dir()
        );
        assert_eq!(resolve_output(None, 1), Ok(Destination::StandardOutput));
        assert_eq!(
            resolve_output(Some("-".into()), 1),
            Ok(Destination::StandardOutput)
        );
    }

    #[cfg(unix)]
    #[test]
    fn a_device_is_written_through_and_a_link_followed() {
        assert_eq!(
            resolve_output(Some("/dev/null".into()), 1),
            Ok(Destination::Device("/dev/null".into()))
        );
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        std::fs::write(root.join("file"), "x").unwrap();
        std::os::unix::fs::symlink(root.join("file"), root.join("link")).unwrap();
        assert_eq!(
            resolve_output(Some(root.join("link")), 1),
            Ok(Destination::File(root.join("file")))
        );
    }

    #[test]
    fn names_of_strangers_stay_in_the_folder() {
        assert_eq!(safe_name("a/b/photo.jpg"), Some("photo.jpg".into()));
        assert_eq!(safe_name("..\\..\\boot.ini"), Some("boot.ini".into()));
        assert_eq!(safe_name("a\u{202e}b\n"), Some("a_b_".into()));
        assert_eq!(safe_name("-rf"), Some("_-rf".into()));
        assert_eq!(
            safe_name(&format!("{}.jpg", "か".repeat(70))),
            Some(format!("{}.jpg", "か".repeat(65)))
        );
        assert_eq!(safe_name(&"x".repeat(201)), Some("x".repeat(200)));
        for bad in ["", "..", ".bashrc", "a/..", "a/", " x"] {
            assert_eq!(safe_name(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_file_of_somebody_else_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let wanted = WantedBlob {
            file_name: Some("x".into()),
            ..wanted()
        };
        let path = folder.path().join("x");
        assert_eq!(choose_path(folder.path(), &wanted), Ok(path.clone()));
        std::fs::write(&path, "abc").unwrap();
        assert_eq!(
            choose_path(folder.path(), &wanted),
            Ok(path.clone()),
            "the same bytes are no other file"
        );
        std::fs::write(&path, "abd").unwrap();
        let second = folder.path().join(format!("{ID}-x"));
        assert_eq!(choose_path(folder.path(), &wanted), Ok(second.clone()));
        std::fs::write(second, "abe").unwrap();
        assert_eq!(
            choose_path(folder.path(), &wanted),
            Ok(folder.path().join(format!("{ID}-6437b3ac38465133-x")))
        );
    }
}
