//! Downloads a folder of a bucket (`get BUCKET/FOLDER/ -o DIR/`), keeping the relative paths.
//!
//! 1. Nothing is written outside the output folder: a key that is not a plain relative path is
//!    refused, and so is one that leads through a symbolic link.
//! 2. A local file with other content is overwritten only by `cp --force`. Otherwise it is
//!    reported, and the other files are still downloaded.
//! 3. A file is downloaded under a temporary name, so that its part file cannot be another file of
//!    the folder.

use std::fs;
use std::path::{Component, Path, PathBuf};

use gossip_cdn_client::get::partial::replace;
use gossip_cdn_client::get::{DownloadError, WantedBlob, describe, holds};
use gossip_cdn_model::BlobId;
use gossip_cdn_schema::keys::is_folder;

use super::{download_to_file, print_path};
use crate::address::BlobRef;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::files::key_ref::KeyRef;
use crate::screen::{Screen, printable};

/// How the temporary names begin.
pub(crate) const TEMPORARY_PREFIX: &str = ".gossip-cdn-";

/// Lists `folder` with `client`, and downloads its files from `nodes` into `output`. An error for
/// one file is reported and added to `tally`, and the other files are still downloaded.
pub(super) async fn download(
    screen: &Screen,
    client: &Client,
    nodes: &[Client],
    folder: &KeyRef,
    output: &Path,
    tally: &mut Tally,
) -> Result<(), CommandError> {
    let mut pages = folder.recursive_pages();
    let prefix = folder.prefix();
    let mut is_empty = true;
    while let Some(page) = pages.next(client).await? {
        // The client library's type for a page has the ids in parsed form.
        let page: gossip_cdn_client::Page<gossip_cdn_client::Object> =
            client.parse(page.json.to_string().as_bytes())?;
        for object in page.items {
            is_empty = false;
            // Some S3 clients mark a folder with an empty object.
            if is_folder(&object.key) && object.size == 0 {
                continue;
            }
            let blob = BlobRef {
                node: None,
                id: object.id,
                version: None,
                share: None,
            };
            let relative_path = object.key.strip_prefix(&prefix).unwrap_or_default();
            match download_below(screen, nodes, &blob, output, relative_path).await {
                Ok(path) => print_path(screen, &path)?,
                Err(error @ CommandError::Unreachable(_)) => return Err(error),
                Err(error) => {
                    screen.error(&printable(&format!("{}: {error}", object.key)));
                    tally.add(error);
                }
            }
        }
    }

    if is_empty {
        return Err(CommandError::NotFound(format!(
            "{}/{} has no files",
            folder.bucket,
            printable(&prefix)
        )));
    }
    Ok(())
}

/// Downloads one file to `relative_path` below `output`, unless it is there already. Returns its
/// full path. Fails if a different file has that path.
pub(super) async fn download_below(
    screen: &Screen,
    nodes: &[Client],
    blob: &BlobRef,
    output: &Path,
    relative_path: &str,
) -> Result<PathBuf, CommandError> {
    let path = safe_path(output, relative_path)?;
    let wanted = describe(nodes, blob).await?;
    if holds(&path, &wanted)? {
        return Ok(path);
    }
    if path.exists() {
        return Err(CommandError::Conflict(format!(
            "{} exists with other content; remove it to download this file",
            path.display()
        )));
    }
    download_as(screen, nodes, &wanted, output, &path).await?;
    Ok(path)
}

/// Downloads a file under a temporary name in the folder `output`, and then renames it to `path`.
pub(super) async fn download_as(
    screen: &Screen,
    nodes: &[Client],
    wanted: &WantedBlob,
    output: &Path,
    path: &Path,
) -> Result<(), CommandError> {
    let temporary = output.join(format!("{TEMPORARY_PREFIX}{}", wanted.id));
    match Box::pin(download_to_file(screen, nodes, wanted, &temporary)).await {
        Ok(()) => {}
        Err(DownloadError::Changed) => {
            return Err(CommandError::Conflict(
                "it was replaced during the download; run the command again".into(),
            ));
        }
        Err(DownloadError::Failed(error)) => return Err(error),
    }

    let moved = fs::create_dir_all(path.parent().unwrap_or(output))
        .and_then(|()| replace(&temporary, path));
    if moved.is_err() {
        // The first error says more than one of the cleanup would.
        fs::remove_file(&temporary).ok();
    }
    moved.map_err(|error| CommandError::of_file("write", path, &error))
}

/// Returns whether a download could use `name` for a temporary file. File systems may ignore case.
fn is_temporary(name: &str) -> bool {
    let name = name.to_lowercase();
    name.strip_prefix(TEMPORARY_PREFIX)
        .is_some_and(|rest| rest.trim_end_matches(".part").parse::<BlobId>().is_ok())
}

/// Joins an untrusted relative path to `output`. Fails if the result could be outside `output`, or
/// could collide with a temporary file.
pub(crate) fn safe_path(output: &Path, relative: &str) -> Result<PathBuf, CommandError> {
    let mut path = output.to_owned();
    for name in relative.split('/') {
        // A plain name is one normal component: not empty, `.` or `..`.
        let is_plain = Path::new(name)
            .components()
            .eq([Component::Normal(name.as_ref())]);
        if !is_plain || is_temporary(name) {
            return Err(CommandError::Failed(
                "skipped, because the key is not a safe file name".into(),
            ));
        }
        path.push(name);
        if path.is_symlink() {
            return Err(CommandError::Conflict(printable(&format!(
                "skipped, because {} is a symbolic link",
                path.display()
            ))));
        }
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn no_key_leads_out_of_the_output_folder() {
        let folder = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/", folder.path().join("link")).unwrap();
        assert_eq!(
            safe_path(folder.path(), "a/.b/c d"),
            Ok(folder.path().join("a/.b/c d"))
        );
        for key in [
            "",
            "../x",
            "a/../../x",
            "/etc/x",
            "a//b",
            "./a",
            "a/",
            "link",
            "link/x",
            ".gossip-cdn-67e55044-10b1-426f-9247-bb680e5fe0c8.part",
        ] {
            assert!(safe_path(folder.path(), key).is_err(), "{key:?}");
        }
    }
}
