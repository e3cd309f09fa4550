//! Streams a folder as an uncompressed zip archive.
//!
//! 1. Memory use grows with the number of files, because the central directory at the end of the
//!    archive repeats their names. It does not grow with the size of the files.
//! 2. If a payload cannot be read, the connection closes before the central directory. So no
//!    program mistakes a truncated archive for a complete one.
//! 3. The archive is not a snapshot of the folder. Each file is looked up just before it is sent,
//!    and is left out if it has been deleted. A file never mixes bytes of two versions.
//! 4. Every file can be extracted, and only into the target folder: see [`entry_names`].

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::ready;
use std::io::{self, Write};
use std::pin::pin;

use actix_web::http::{Method, header};
use actix_web::web::{Bytes, Data};
use actix_web::{HttpRequest, HttpResponse};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_schema::keys::{base_name, is_folder};
use gossip_cdn_server::pool::Permit;
use gossip_cdn_server::request::client_of;
use gossip_cdn_service::auth::Principal;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};
use rawzip::ZipArchiveWriter;
use rawzip::time::UtcDateTime;
use tokio::sync::mpsc;

use crate::auth;
use crate::generated;
use crate::key_path::KeyPath;
use crate::syntax::disposition::content_disposition;

/// The maximum number of files in one archive.
const MAX_FILES: usize = 10_000;
const MEDIA_TYPE: &str = "application/zip";
/// The Unix mode of each entry: a regular file with the permissions `rw-r--r--`.
const FILE_MODE: u32 = 0o100_644;

/// Responds with a zip archive of all files in `folder` and its subfolders.
pub(crate) async fn respond(
    request: &HttpRequest,
    service: &Data<Service>,
    folder: &KeyPath,
) -> Result<HttpResponse, Error> {
    generated::check_preconditions(request)?;
    let permit = service.pools.admit_zip(client_of(request))?;
    let query = KeyQuery {
        prefix: &folder.key,
        limit: MAX_FILES,
        ..KeyQuery::default()
    };
    let page = service
        .buckets
        .of(folder.owner)
        .keys(&auth::freshness(request), &folder.bucket, query)
        .await?;
    if page.next.is_some() {
        let detail = format!(
            "A zip archive can contain at most {MAX_FILES} files. Download the subfolders \
             separately, or use an S3 client."
        );
        return Err(Error::Invalid("too-many-files", detail));
    }

    let full_path = format!("{}/{}", folder.bucket, folder.key);
    let file_name = format!("{}.zip", base_name(full_path.trim_end_matches('/')));
    let must_save = true;
    let disposition = content_disposition(MEDIA_TYPE, Some(&file_name), must_save);
    let mut response = HttpResponse::Ok();
    response
        .content_type(MEDIA_TYPE)
        .insert_header((header::CONTENT_DISPOSITION, disposition))
        .insert_header((header::CACHE_CONTROL, "no-cache"));
    if request.method() == Method::HEAD {
        return Ok(response.streaming(stream::empty::<io::Result<Bytes>>()));
    }

    let (sender, receiver) = mpsc::channel(1);
    let archive = Archive {
        service: service.clone(),
        principal: auth::principal(request),
        folder: folder.clone(),
        unsent: RefCell::default(),
        sender,
    };
    Ok(response.streaming(body_stream(archive, page.objects, receiver, permit)))
}

/// Returns the body of the response: the chunks that `archive` sends to `receiver`, and an error if
/// writing it fails. `permit` is held until the archive is written.
///
/// The stream itself polls the writer, instead of a spawned task. So the writer stops when the
/// client disconnects.
fn body_stream(
    archive: Archive,
    objects: Vec<ListedObject>,
    mut receiver: mpsc::Receiver<Bytes>,
    permit: Permit,
) -> impl Stream<Item = io::Result<Bytes>> {
    let writer = Box::pin(async move {
        let _permit = permit;
        match archive.write_files(&objects).await {
            Ok(()) => None,
            Err(error) => Some(Err(error)),
        }
    });
    // This stream runs the writer, and yields one item only if that fails.
    let errors = stream::once(writer).filter_map(ready);
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    stream::select(chunks, errors)
}

/// Returns the name in the archive for each of `paths`. Keys allow what file systems do not, so a
/// name can differ from its path:
///
/// - Unsafe segments are replaced, as [`safe_path`] describes.
/// - A file gets a suffix such as `~1` if its name belongs to a folder (`docs` beside
///   `docs/index.html`), or to another file.
fn entry_names(paths: &[&str]) -> Vec<String> {
    let mut names: Vec<String> = paths.iter().map(|path| safe_path(path)).collect();
    let original_names: BTreeSet<String> = names.iter().cloned().collect();
    let mut assigned_names = BTreeSet::<String>::new();
    let mut suffix = 0;
    for name in &mut names {
        let original = name.clone();
        loop {
            // A name with a suffix must not take the name that another file has by itself.
            let belongs_to_other_file = assigned_names.contains(name)
                || (*name != original && original_names.contains(name));
            if !belongs_to_other_file && !is_folder_among(&original_names, name) {
                break;
            }
            suffix += 1;
            *name = format!("{original}~{suffix}");
        }
        assigned_names.insert(name.clone());
    }
    names
}

/// Replaces each empty segment, backslash and colon in `path` with `_`, because they could lead out
/// of the folder into which the archive is extracted.
fn safe_path(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        if segment.is_empty() {
            segments.push("_".to_owned());
        } else {
            segments.push(segment.replace(['\\', ':'], "_"));
        }
    }
    segments.join("/")
}

/// Returns whether any of `paths` is inside a folder called `name`.
fn is_folder_among(paths: &BTreeSet<String>, name: &str) -> bool {
    let prefix = format!("{name}/");
    let next_path = paths.range::<String, _>(&prefix..).next();
    next_path.is_some_and(|path| path.starts_with(&prefix))
}

/// A zip archive that is written while the client downloads it.
struct Archive {
    service: Data<Service>,
    principal: Principal,
    folder: KeyPath,
    /// The bytes that the zip writer has produced, and that have not been sent yet.
    unsent: RefCell<Vec<u8>>,
    /// The channel to the body of the response.
    sender: mpsc::Sender<Bytes>,
}

impl Archive {
    /// Writes and sends the whole archive. Skips the objects that only mark a folder.
    async fn write_files(&self, objects: &[ListedObject]) -> io::Result<()> {
        let keys: Vec<&str> = objects
            .iter()
            .map(|object| object.key.as_str())
            .filter(|key| !is_folder(key))
            .collect();
        let relative_paths: Vec<&str> = keys
            .iter()
            .map(|key| key.strip_prefix(&self.folder.key).unwrap_or(key))
            .collect();
        let names = entry_names(&relative_paths);

        let mut zip = ZipArchiveWriter::new(self);
        for (key, name) in keys.into_iter().zip(names) {
            self.write_file(&mut zip, key, name).await?;
        }
        zip.finish().map_err(io::Error::other)?;
        self.send_unsent().await
    }

    /// Adds the object `key` to the archive as `name`, and sends it. Skips an object that was
    /// deleted, or that the client may not read.
    async fn write_file(
        &self,
        zip: &mut ZipArchiveWriter<&Self>,
        key: &str,
        name: String,
    ) -> io::Result<()> {
        let blob = self.folder.with_key(key.to_owned()).id();
        let (found, opened) = match self.service.read_live(&self.principal, blob).await {
            Ok(Some(file)) => file,
            // A public folder may have private objects, which another owner hides.
            Ok(None) | Err(Error::Denied(_) | Error::UnknownPath) => return Ok(()),
            Err(error) => {
                let (_kind, _code, detail) = error.describe();
                return Err(io::Error::other(detail));
            }
        };
        let size = found.payload.size;
        let modified = found.date().min(self.service.now());
        // Release any read transaction of the store before waiting for the client.
        drop(found);

        let unix_seconds = (modified.0 / 1000).cast_signed();
        let (entry, config) = zip
            .new_file(name)
            .last_modified(UtcDateTime::from_unix(unix_seconds))
            .unix_permissions(FILE_MODE)
            .start()
            .map_err(io::Error::other)?;
        let mut file = config.wrap(entry);

        let downloaded_bytes = &self.service.blobs.counts.downloaded_bytes;
        let mut chunks = pin!(opened.stream(0..size));
        while let Some(chunk) = chunks.try_next().await? {
            file.write_all(&chunk)?;
            downloaded_bytes.inc_by(chunk.len() as u64);
            self.send_unsent().await?;
        }

        let (entry, descriptor) = file.finish().map_err(io::Error::other)?;
        entry.finish(descriptor).map_err(io::Error::other)?;
        self.send_unsent().await
    }

    /// Sends the buffered bytes to the client. Waits while the client has not taken the previous
    /// ones.
    async fn send_unsent(&self) -> io::Result<()> {
        let bytes = Bytes::from(self.unsent.take());
        self.sender.send(bytes).await.map_err(io::Error::other)
    }
}

impl Write for &Archive {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unsent.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
