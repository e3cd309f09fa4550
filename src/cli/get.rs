//! The `get` command: downloads blobs, verifies them, and resumes interrupted downloads.
//!
//! 1. A download is written to `NAME.part` (the part file). It is renamed to `NAME` only when its content matches the
//!    hash in the node's list of versions.
//! 2. A part file is always a prefix of the blob, even if several nodes send ranges in parallel, so a download resumes
//!    at the end of the part file.
//! 3. A failed download leaves the part file for the next attempt, and touches no other file. Only bytes that are known
//!    to be wrong are removed.
//! 4. With `-o DIR/`, the file name comes from whoever uploaded the blob. Such a download never overwrites a different
//!    file with the same name. It adds the blob's id to the name instead.

mod fetch;
pub(crate) mod part;

use std::io;
use std::path::{Path, PathBuf, is_separator};

use clap::Args;
use fetch::Break;
use gossip_cdn_protocol::{BlobId, ContentHash, VersionId};
use gossip_cdn_schema::keys::base_name;
use part::{Part, Pipe};
use serde::Deserialize;

use super::address::{BlobName, BlobRef};
use super::client::{Client, Staleness};
use super::error::{CommandError, Tally};
use super::screen::{Screen, is_watched, printable};
use super::{Connection, NodeUrl, Outcome};

/// Most attempts, if the blob is replaced during each of them.
const ROUNDS: usize = 3;
/// Longest file name taken from a node, in bytes: file systems stop at 255, and `.part` and an id must fit too.
const NAME_MAX: usize = 200;
/// Longest extension that a long name keeps, with its dot.
const EXTENSION_MAX: usize = 20;

/// Arguments of `get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// Ids or links of the blobs to download
    #[arg(required = true, value_name = "ID|LINK")]
    blobs: Vec<BlobName>,
    /// Output file or folder, or - for standard output (the default). A path that ends in / is created as a folder
    #[arg(short, long, value_name = "FILE|DIR")]
    output: Option<PathBuf>,
    /// Download from these nodes in parallel (comma-separated)
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    from: Vec<NodeUrl>,
    #[command(flatten)]
    staleness: Staleness,
    #[command(flatten)]
    connection: Connection,
}

/// The blob to fetch, as the node's list of versions describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WantedBlob {
    id: BlobId,
    /// Set if a certain version was requested instead of the winner.
    version: Option<VersionId>,
    etag: String,
    size: u64,
    blake3: ContentHash,
    media_type: String,
    file_name: Option<String>,
}

/// The part of `GET /blobs/{id}/versions` that is needed here.
#[derive(Debug, Deserialize)]
struct VersionList {
    winner: VersionId,
    versions: Vec<Listed>,
}

/// A live version. A deleted one has only its name.
#[derive(Debug, Deserialize)]
struct Listed {
    version: VersionId,
    deleted: bool,
    size: Option<u64>,
    etag: Option<String>,
    blake3: Option<ContentHash>,
    media_type: Option<String>,
    file_name: Option<String>,
    key: Option<String>,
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

pub(crate) async fn run(screen: &Screen, arguments: GetArgs) -> Outcome {
    let GetArgs { blobs, output, from, staleness, connection } = arguments;
    let destination = destination(output, blobs.len())?;
    let client = connection.reader(&blobs, &from).await?.reading(staleness);
    let mut tally = Tally::default();
    let get = async |name| {
        let blob = &client.resolve(name).await?;
        let nodes: Vec<Client> = match from.as_slice() {
            [] => vec![client.of(blob)],
            from => from.iter().map(|node| client.at(node).sharing(blob)).collect(),
        };
        one(screen, &nodes, blob, &destination).await
    };
    for name in &blobs {
        match get(name).await {
            Ok(()) => {}
            Err(CommandError::ReaderGone) => return Err(CommandError::ReaderGone),
            Err(error) => {
                screen.note(&error.to_string());
                tally.add(error);
            }
        }
    }
    Ok(tally)
}

/// Finds out what `--output` means. Makes a folder whose name ends in a slash, if it does not exist.
fn destination(output: Option<PathBuf>, blobs: usize) -> Result<Destination, CommandError> {
    match output {
        Some(path) if path.to_string_lossy().ends_with(is_separator) => {
            std::fs::create_dir_all(&path).map_err(|error| CommandError::of_file("create", &path, &error))?;
            Ok(Destination::Folder(path))
        }
        Some(path) if path.is_dir() => Ok(Destination::Folder(path)),
        _ if blobs > 1 => Err(CommandError::Usage("downloading several blobs requires an output folder: use -o DIR/".into())),
        None => Ok(Destination::StandardOutput),
        Some(path) if path.as_os_str() == "-" => Ok(Destination::StandardOutput),
        // A link is followed, so that the file behind it is replaced and not the link.
        Some(path) if path.is_file() => Ok(Destination::File(path.canonicalize().unwrap_or(path))),
        Some(path) if path.exists() => Ok(Destination::Device(path)),
        Some(path) => Ok(Destination::File(path)),
    }
}

/// Fetches one blob, and starts over if it is replaced meanwhile.
async fn one(screen: &Screen, nodes: &[Client], blob: &BlobRef, destination: &Destination) -> Result<(), CommandError> {
    for _ in 0..ROUNDS {
        let wanted = describe(nodes, blob).await?;
        let done = match destination {
            Destination::StandardOutput => {
                if is_watched() && !wanted.media_type.starts_with("text/") {
                    return Err(CommandError::Usage(format!(
                        "{} is not text and would garble the terminal: use -o FILE, or -o . to save it under its own name",
                        blob.id
                    )));
                }
                through(screen, nodes, &wanted, Box::new(io::stdout())).await
            }
            Destination::Device(path) => {
                let device =
                    std::fs::OpenOptions::new().write(true).open(path).map_err(|error| CommandError::of_file("write", path, &error))?;
                through(screen, nodes, &wanted, Box::new(device)).await
            }
            Destination::File(path) => into_file(screen, nodes, &wanted, path).await,
            Destination::Folder(folder) => {
                let path = place(folder, &wanted)?;
                let done = into_file(screen, nodes, &wanted, &path).await;
                if done.is_ok() {
                    screen.line(&path.display().to_string())?;
                }
                done
            }
        };
        match done {
            Ok(()) => return Ok(()),
            Err(Break::Fault(error)) => return Err(error),
            Err(Break::Changed) => screen.note(&format!("{} was replaced during the download; starting over", blob.id)),
        }
    }
    Err(CommandError::Conflict(format!(
        "{} keeps being replaced during the download; add ?version= to its link to request a specific version",
        blob.id
    )))
}

/// Asks the nodes in turn, and believes the first that knows the blob. (Bytes that do not match its description are
/// refused.)
async fn describe(nodes: &[Client], blob: &BlobRef) -> Result<WantedBlob, CommandError> {
    let mut first_fault = None;
    for node in nodes {
        let listing = node.json::<VersionList>(&format!("/blobs/{}/versions", blob.id)).await;
        match listing.and_then(|listing| WantedBlob::from_listing(blob, listing)) {
            Ok(wanted) => return Ok(wanted),
            Err(error) => first_fault.get_or_insert(error),
        };
    }
    Err(first_fault.unwrap_or_else(|| CommandError::Usage("--from requires at least one node".into())))
}

impl WantedBlob {
    fn from_listing(blob: &BlobRef, listing: VersionList) -> Result<Self, CommandError> {
        let version = blob.version.unwrap_or(listing.winner);
        let entry = listing.versions.into_iter().find(|entry| entry.version == version);
        let entry =
            entry.ok_or_else(|| CommandError::NotFound(format!("version {version} of blob {} was replaced or never existed", blob.id)))?;
        if entry.deleted {
            return Err(CommandError::NotFound(format!("{} is deleted; `gossip-cdn versions {}` lists its versions", blob.id, blob.id)));
        }
        let (Some(size), Some(etag), Some(blake3)) = (entry.size, entry.etag, entry.blake3) else {
            return Err(CommandError::Failed(format!("the node returned no metadata for {}", blob.id)));
        };
        Ok(Self {
            id: blob.id,
            version: blob.version,
            etag,
            size,
            blake3,
            media_type: entry.media_type.unwrap_or_default(),
            file_name: entry.file_name.or(entry.key.map(|key| base_name(&key).to_owned())),
        })
    }

    /// Path and query of its bytes.
    fn path(&self) -> String {
        match self.version {
            Some(version) => format!("/blobs/{}?version={version}", self.id),
            None => format!("/blobs/{}", self.id),
        }
    }
}

/// Writes the bytes as they come. Their hash can be checked only at the end.
async fn through(screen: &Screen, nodes: &[Client], wanted: &WantedBlob, output: Box<dyn io::Write>) -> Result<(), Break> {
    let bar = screen.bar(&title(wanted), Some(wanted.size));
    let mut pipe = Pipe::new(output);
    let fetched = fetch::fetch(nodes, wanted, &mut pipe, &bar).await;
    bar.finish_and_clear();
    let taken = pipe.taken;
    let hash = pipe.finish().map_err(|error| CommandError::of_output(&error));
    match fetched {
        Err(Break::Changed) if taken > 0 => {
            Err(CommandError::Conflict(format!("{} was replaced during the download: discard the output", wanted.id)).into())
        }
        Err(error) => Err(error),
        Ok(()) if wanted.blake3 == hash? => Ok(()),
        Ok(()) => Err(CommandError::Failed(format!("the data of {} does not match its hash: discard the output", wanted.id)).into()),
    }
}

/// Downloads to `target` through its part file.
async fn into_file(screen: &Screen, nodes: &[Client], wanted: &WantedBlob, target: &Path) -> Result<(), Break> {
    if holds(target, wanted)? {
        screen.note(&format!("{} is already complete", target.display()));
        return Ok(());
    }
    loop {
        let (part, mut pipe) = Part::open(target, wanted.size)?;
        let resumed = pipe.taken;
        let bar = screen.bar(&title(wanted), Some(wanted.size));
        bar.set_position(resumed);
        let fetched = fetch::fetch(nodes, wanted, &mut pipe, &bar).await;
        bar.finish_and_clear();
        match fetched {
            Err(Break::Changed) => {
                part.remove()?;
                return Err(Break::Changed);
            }
            Err(error) => {
                part.leave()?;
                return Err(error);
            }
            Ok(()) => {}
        }
        let hash = pipe.finish().map_err(|error| CommandError::of_file("write", &part.path, &error))?;
        if hash == wanted.blake3 {
            return Ok(part.publish(target)?);
        }
        part.remove()?;
        if resumed == 0 {
            return Err(CommandError::Failed(format!("the data of {} does not match its hash and was discarded", wanted.id)).into());
        }
        screen.note(&format!("the partial download of {} does not match the blob; starting over", target.display()));
    }
}

/// Whether the file at `path` has the wanted bytes.
fn holds(path: &Path, wanted: &WantedBlob) -> Result<bool, CommandError> {
    let is_as_long = path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() == wanted.size);
    Ok(is_as_long && part::hash_of(path)? == wanted.blake3)
}

/// The path for the blob in `folder`: its own name; if another file has that name, with its id in front; and if an
/// earlier version of the blob has that one, with its hash too.
fn place(folder: &Path, wanted: &WantedBlob) -> Result<PathBuf, CommandError> {
    let name = wanted.file_name.as_deref().and_then(safe_name);
    let behind = name.as_ref().map(|name| format!("-{name}")).unwrap_or_default();
    for path in name.map(|name| folder.join(name)).into_iter().chain([folder.join(format!("{}{behind}", wanted.id))]) {
        if !path.exists() || holds(&path, wanted)? {
            return Ok(path);
        }
    }
    let hash: String = wanted.blake3.to_string().chars().take(16).collect();
    Ok(folder.join(format!("{}-{hash}{behind}", wanted.id)))
}

/// The last part of a name, if it can be the name of a file here. A long one is cut before its extension. One that
/// programs would take for an option gets an underscore in front.
fn safe_name(name: &str) -> Option<String> {
    let last = name.rsplit(['/', '\\']).next().unwrap_or_default();
    let mut clean = printable(last).replace(char::REPLACEMENT_CHARACTER, "_");
    if clean.starts_with('-') {
        clean.insert(0, '_');
    }
    let usable = !clean.is_empty() && clean.trim_start_matches('.') == clean && clean.trim() == clean;
    usable.then(|| shortened(&clean))
}

fn shortened(name: &str) -> String {
    let (stem, extension) = match name.rfind('.') {
        Some(at) if name.len() - at <= EXTENSION_MAX => name.split_at(at),
        Some(_) | None => (name, ""),
    };
    let (kept, _) = stem.split_at(stem.floor_char_boundary(NAME_MAX - extension.len()));
    [kept, extension].concat()
}

fn title(wanted: &WantedBlob) -> String {
    wanted.file_name.clone().unwrap_or_else(|| wanted.id.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";

    fn listing() -> VersionList {
        let json = format!(
            r#"{{"id": "{ID}", "winner": "0000000000000002.{ID}", "reason": "only one", "versions": [
                {{"version": "0000000000000002.{ID}", "deleted": false, "size": 3, "etag": "\"x\"", "blake3": "{}"}},
                {{"version": "0000000000000001.{ID}", "deleted": true, "size": null, "etag": null}}]}}"#,
            ContentHash::of(b"abc")
        );
        serde_json::from_str(&json).unwrap()
    }

    fn wanted() -> WantedBlob {
        WantedBlob::from_listing(&ID.parse().unwrap(), listing()).unwrap()
    }

    #[test]
    fn the_winner_is_wanted_unless_a_link_names_a_version() {
        assert_eq!(wanted().path(), format!("/blobs/{ID}"));
        let link = |stamp: u8| format!("http://a:1/blobs/{ID}?version=000000000000000{stamp}.{ID}").parse::<BlobRef>().unwrap();
        assert_eq!(WantedBlob::from_listing(&link(2), listing()).unwrap().path(), format!("/blobs/{ID}?version=0000000000000002.{ID}"));
        assert_eq!(WantedBlob::from_listing(&link(1), listing()).unwrap_err().exit_code(), 3, "a tombstone has no bytes");
        assert_eq!(WantedBlob::from_listing(&link(3), listing()).unwrap_err().exit_code(), 3);
    }

    #[test]
    fn several_blobs_need_a_folder() {
        let folder = tempfile::tempdir().unwrap();
        assert!(destination(Some(folder.path().into()), 2).is_ok());
        assert_eq!(destination(None, 2).unwrap_err().exit_code(), 2);
        assert_eq!(destination(Some(folder.path().join("new")), 2).unwrap_err().exit_code(), 2);
        assert!(destination(Some(folder.path().join("new/")), 2).is_ok() && folder.path().join("new").is_dir());
        assert_eq!(destination(None, 1), Ok(Destination::StandardOutput));
        assert_eq!(destination(Some("-".into()), 1), Ok(Destination::StandardOutput));
    }

    #[cfg(unix)]
    #[test]
    fn a_device_is_written_through_and_a_link_followed() {
        assert_eq!(destination(Some("/dev/null".into()), 1), Ok(Destination::Device("/dev/null".into())));
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        std::fs::write(root.join("file"), "x").unwrap();
        std::os::unix::fs::symlink(root.join("file"), root.join("link")).unwrap();
        assert_eq!(destination(Some(root.join("link")), 1), Ok(Destination::File(root.join("file"))));
    }

    #[test]
    fn names_of_strangers_stay_in_the_folder() {
        assert_eq!(safe_name("a/b/photo.jpg"), Some("photo.jpg".into()));
        assert_eq!(safe_name("..\\..\\boot.ini"), Some("boot.ini".into()));
        assert_eq!(safe_name("a\u{202e}b\n"), Some("a_b_".into()));
        assert_eq!(safe_name("-rf"), Some("_-rf".into()));
        assert_eq!(safe_name(&format!("{}.jpg", "か".repeat(70))), Some(format!("{}.jpg", "か".repeat(65))));
        assert_eq!(safe_name(&"x".repeat(201)), Some("x".repeat(200)));
        for bad in ["", "..", ".bashrc", "a/..", "a/", " x"] {
            assert_eq!(safe_name(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_file_of_somebody_else_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let wanted = WantedBlob { file_name: Some("x".into()), ..wanted() };
        let path = folder.path().join("x");
        assert_eq!(place(folder.path(), &wanted), Ok(path.clone()));
        std::fs::write(&path, "abc").unwrap();
        assert_eq!(place(folder.path(), &wanted), Ok(path.clone()), "the same bytes are no other file");
        std::fs::write(&path, "abd").unwrap();
        let second = folder.path().join(format!("{ID}-x"));
        assert_eq!(place(folder.path(), &wanted), Ok(second.clone()));
        std::fs::write(second, "abe").unwrap();
        assert_eq!(place(folder.path(), &wanted), Ok(folder.path().join(format!("{ID}-6437b3ac38465133-x"))));
    }
}
