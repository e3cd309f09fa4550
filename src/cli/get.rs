//! The `get` command: downloads blobs, verifies them, and resumes interrupted downloads.
//!
//! With `-o DIR/`, the file name comes from whoever uploaded the blob. Such a download never
//! overwrites a different file with the same name. It adds the blob's id to the name instead.

mod folder;

use std::io;
use std::path::{Path, PathBuf, is_separator};

use clap::Args;
use gossip_cdn_client::get::{self, Break, Progress, WantedBlob, describe, holds};
use gossip_cdn_schema::keys::{is_folder, path_of};
use serde_json::json;

use super::address::{BlobName, BlobRef};
use super::client::Client;
use super::credentials::Staleness;
use super::credentials::clients_at;
use super::error::{CommandError, Tally};
use super::files::Operand;
use super::screen::{Screen, is_watched, printable};
use super::{Connection, NodeUrl, Outcome};

/// Most attempts, if the blob is replaced during each of them.
const ROUNDS: usize = 3;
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
            Operand::Path(path) => files.push(path_of(&path.bucket, &path.key)),
        }
    }
    let destination = destination(output, blobs.len() + files.len())?;
    let client = if folders.is_empty() && files.is_empty() {
        connection.reader(&blobs, &from).await?
    } else {
        connection.client().await?
    };
    let client = client.reading(staleness.stale);
    let mut tally = Tally::default();
    blobs.extend(files.into_iter().map(|path| BlobName::Key {
        node: client.node.clone(),
        path,
    }));
    let from = clients_at(&client, &from)?;
    for folder in &folders {
        let Destination::Folder(output) = &destination else {
            return Err(CommandError::Usage(
                "downloading a folder requires an output folder: use -o DIR/".into(),
            ));
        };
        let nodes = if from.is_empty() {
            vec![client.clone()]
        } else {
            from.clone()
        };
        folder::download(screen, &client, &nodes, folder, output, &mut tally).await?;
    }
    let get = async |name| {
        let blob = &client.resolve(name).await?;
        let nodes: Vec<Client> = match from.as_slice() {
            [] => vec![client.of(blob)],
            from => from.iter().map(|node| node.clone().sharing(blob)).collect(),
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

/// Finds out what `--output` means. Makes a folder whose name ends in a slash, if it does not
/// exist.
fn destination(output: Option<PathBuf>, blobs: usize) -> Result<Destination, CommandError> {
    match output {
        Some(path) if path.to_string_lossy().ends_with(is_separator) => {
            std::fs::create_dir_all(&path)
                .map_err(|error| CommandError::of_file("create", &path, &error))?;
            Ok(Destination::Folder(path))
        }
        Some(path) if path.is_dir() => Ok(Destination::Folder(path)),
        _ if blobs > 1 => Err(CommandError::Usage(
            "downloading several blobs requires an output folder: use -o DIR/".into(),
        )),
        None => Ok(Destination::StandardOutput),
        Some(path) if path.as_os_str() == "-" => Ok(Destination::StandardOutput),
        // A link is followed, so that the file behind it is replaced and not the link.
        Some(path) if path.is_file() => Ok(Destination::File(path.canonicalize().unwrap_or(path))),
        Some(path) if path.exists() => Ok(Destination::Device(path)),
        Some(path) => Ok(Destination::File(path)),
    }
}

/// Fetches one blob, and starts over if it is replaced meanwhile.
async fn one(
    screen: &Screen,
    nodes: &[Client],
    blob: &BlobRef,
    destination: &Destination,
) -> Result<(), CommandError> {
    for _ in 0..ROUNDS {
        let wanted = describe(nodes, blob).await?;
        let done = match destination {
            Destination::StandardOutput => {
                if screen.is_json {
                    return Err(CommandError::Usage(
                        "--json needs -o, because standard output would carry the file".into(),
                    ));
                }
                if is_watched() && !wanted.media_type.starts_with("text/") {
                    return Err(CommandError::Usage(format!(
                        "{} is not text and would garble the terminal: use -o FILE, or -o . to \
                         save it under its own name",
                        blob.id
                    )));
                }
                through(screen, nodes, &wanted, Box::new(io::stdout())).await
            }
            Destination::Device(path) => {
                let device = std::fs::OpenOptions::new()
                    .write(true)
                    .open(path)
                    .map_err(|error| CommandError::of_file("write", path, &error))?;
                through(screen, nodes, &wanted, Box::new(device)).await
            }
            Destination::File(path) => {
                into_file(screen, nodes, &wanted, path)
                    .await
                    .and_then(|()| {
                        Ok(screen.show(&json!({ "path": path.display().to_string() }), "")?)
                    })
            }
            Destination::Folder(folder) => {
                let path = place(folder, &wanted)?;
                let done = into_file(screen, nodes, &wanted, &path).await;
                if done.is_ok() {
                    screen.show(
                        &json!({ "path": path.display().to_string() }),
                        &path.display().to_string(),
                    )?;
                }
                done
            }
        };
        match done {
            Ok(()) => return Ok(()),
            Err(Break::Failed(error)) => return Err(error),
            Err(Break::Changed) => screen.note(&format!(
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

/// Runs a download with a progress bar.
async fn watched<T>(
    screen: &Screen,
    wanted: &WantedBlob,
    download: impl AsyncFnOnce(&dyn Fn(Progress)) -> T,
) -> T {
    let bar = screen.bar(&title(wanted), Some(wanted.extent.size));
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

async fn through(
    screen: &Screen,
    nodes: &[Client],
    wanted: &WantedBlob,
    output: Box<dyn io::Write>,
) -> Result<(), Break> {
    watched(screen, wanted, async |progress| {
        get::through(nodes, wanted, output, progress).await
    })
    .await
}

async fn into_file(
    screen: &Screen,
    nodes: &[Client],
    wanted: &WantedBlob,
    target: &Path,
) -> Result<(), Break> {
    watched(screen, wanted, async |progress| {
        get::into_file(nodes, wanted, target, progress).await
    })
    .await
}

/// The path for the blob in `folder`: its own name; if another file has that name, with its id in
/// front; and if an earlier version of the blob has that one, with its hash too.
fn place(folder: &Path, wanted: &WantedBlob) -> Result<PathBuf, CommandError> {
    let name = wanted.file_name.as_deref().and_then(safe_name);
    let behind = name
        .as_ref()
        .map(|name| format!("-{name}"))
        .unwrap_or_default();
    for path in name
        .map(|name| folder.join(name))
        .into_iter()
        .chain([folder.join(format!("{}{behind}", wanted.id))])
    {
        if !path.exists() || holds(&path, wanted)? {
            return Ok(path);
        }
    }
    let hash: String = wanted.extent.hash.to_string().chars().take(16).collect();
    Ok(folder.join(format!("{}-{hash}{behind}", wanted.id)))
}

/// The last part of a name, if it can be the name of a file here. A long one is cut before its
/// extension. One that programs would take for an option gets an underscore in front.
fn safe_name(name: &str) -> Option<String> {
    let last = name.rsplit(['/', '\\']).next().unwrap_or_default();
    let mut clean = printable(last).replace(char::REPLACEMENT_CHARACTER, "_");
    if clean.starts_with('-') {
        clean.insert(0, '_');
    }
    let usable =
        !clean.is_empty() && clean.trim_start_matches('.') == clean && clean.trim() == clean;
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
    wanted
        .file_name
        .clone()
        .unwrap_or_else(|| wanted.id.to_string())
}

#[cfg(test)]
mod tests {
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
        assert!(destination(Some(folder.path().into()), 2).is_ok());
        assert!(matches!(destination(None, 2), Err(CommandError::Usage(_))));
        assert!(matches!(
            destination(Some(folder.path().join("new")), 2),
            Err(CommandError::Usage(_))
        ));
        assert!(
            destination(Some(folder.path().join("new/")), 2).is_ok()
                && folder.path().join("new").is_dir()
        );
        assert_eq!(destination(None, 1), Ok(Destination::StandardOutput));
        assert_eq!(
            destination(Some("-".into()), 1),
            Ok(Destination::StandardOutput)
        );
    }

    #[cfg(unix)]
    #[test]
    fn a_device_is_written_through_and_a_link_followed() {
        assert_eq!(
            destination(Some("/dev/null".into()), 1),
            Ok(Destination::Device("/dev/null".into()))
        );
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        std::fs::write(root.join("file"), "x").unwrap();
        std::os::unix::fs::symlink(root.join("file"), root.join("link")).unwrap();
        assert_eq!(
            destination(Some(root.join("link")), 1),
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
        assert_eq!(place(folder.path(), &wanted), Ok(path.clone()));
        std::fs::write(&path, "abc").unwrap();
        assert_eq!(
            place(folder.path(), &wanted),
            Ok(path.clone()),
            "the same bytes are no other file"
        );
        std::fs::write(&path, "abd").unwrap();
        let second = folder.path().join(format!("{ID}-x"));
        assert_eq!(place(folder.path(), &wanted), Ok(second.clone()));
        std::fs::write(second, "abe").unwrap();
        assert_eq!(
            place(folder.path(), &wanted),
            Ok(folder.path().join(format!("{ID}-6437b3ac38465133-x")))
        );
    }
}
