//! Downloads a folder of a bucket (`get BUCKET/FOLDER/ -o DIR/`), keeping the relative paths.
//!
//! 1. Nothing is written outside the output folder: a key that is not a plain relative path is
//!    refused, and so is one that leads through a symbolic link.
//! 2. A local file with other content is never overwritten. It is reported, and the other files are
//!    still downloaded.
//! 3. A file is downloaded under a temporary name, so that its part file cannot be another file of
//!    the folder.

use std::fs;
use std::path::{Component, Path, PathBuf};

use gossip_cdn_client::get::{Break, describe, holds};
use gossip_cdn_schema::keys::is_folder;
use serde_json::json;

use super::into_file;
use crate::address::BlobRef;
use crate::bucket::KeyRef;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};

/// How the temporary names begin.
const TEMPORARY: &str = ".gossip-cdn-";

/// Lists the folder at `client`, and downloads its files from `nodes`. Reports the files that fail,
/// and continues.
pub(super) async fn download(
    screen: &Screen,
    client: &Client,
    nodes: &[Client],
    folder: &KeyRef,
    output: &Path,
    tally: &mut Tally,
) -> Result<(), CommandError> {
    let mut pages = folder.pages(true);
    let prefix = folder.prefix();
    let mut is_empty = true;
    while let Some(page) = pages.next(client).await? {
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
            match file(
                screen,
                nodes,
                &blob,
                output,
                object.key.strip_prefix(&prefix).unwrap_or_default(),
            )
            .await
            {
                Ok(path) => screen.show(
                    &json!({ "path": path.display().to_string() }),
                    &path.display().to_string(),
                )?,
                Err(error @ CommandError::Unreachable(_)) => return Err(error),
                Err(error) => {
                    screen.note(&format!("{}: {error}", printable(&object.key)));
                    tally.add(error);
                }
            }
        }
    }
    if is_empty {
        Err(CommandError::NotFound(format!(
            "{}/{} has no files",
            folder.bucket,
            printable(&prefix)
        )))
    } else {
        Ok(())
    }
}

async fn file(
    screen: &Screen,
    nodes: &[Client],
    blob: &BlobRef,
    output: &Path,
    relative: &str,
) -> Result<PathBuf, CommandError> {
    let path = place(output, relative)?;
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
    let temporary = output.join(format!("{TEMPORARY}{}", blob.id));
    into_file(screen, nodes, &wanted, &temporary)
        .await
        .map_err(|why| match why {
            Break::Changed => CommandError::Conflict(
                "it was replaced during the download; run the command again".into(),
            ),
            Break::Failed(error) => error,
        })?;
    let moved = fs::create_dir_all(path.parent().unwrap_or(output))
        .and_then(|()| fs::rename(&temporary, &path));
    moved
        .map_err(|error| CommandError::of_file("write", &path, &error))
        .map(|()| path)
}

/// The path of a file below `output`, if it is safe to write there.
fn place(output: &Path, relative: &str) -> Result<PathBuf, CommandError> {
    let mut path = output.to_owned();
    for name in relative.split('/') {
        let is_plain = Path::new(name)
            .components()
            .eq([Component::Normal(name.as_ref())]);
        if !is_plain || printable(name) != name || name.starts_with(TEMPORARY) {
            return Err(CommandError::Failed(
                "skipped, because the key is not a safe file name".into(),
            ));
        }
        path.push(name);
        if path.is_symlink() {
            return Err(CommandError::Conflict(format!(
                "skipped, because {} is a symbolic link",
                path.display()
            )));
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
            place(folder.path(), "a/.b/c d"),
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
            "a\n",
            "link",
            "link/x",
            ".gossip-cdn-1.part",
        ] {
            assert!(place(folder.path(), key).is_err(), "{key:?}");
        }
    }
}
