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
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_schema::keys::{base_name, is_folder};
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

/// Most files of one archive.
const MAX_FILES: usize = 10_000;
const MEDIA_TYPE: &str = "application/zip";

/// Answers with all files in a folder and below it.
pub(crate) async fn answer(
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
    let name = format!(
        "{}.zip",
        base_name(format!("{}/{}", folder.bucket, folder.key).trim_end_matches('/'))
    );
    let mut answer = HttpResponse::Ok();
    answer
        .content_type(MEDIA_TYPE)
        .insert_header((
            header::CONTENT_DISPOSITION,
            content_disposition(MEDIA_TYPE, Some(&name), true),
        ))
        .insert_header((header::CACHE_CONTROL, "no-cache"));
    if request.method() == Method::HEAD {
        return Ok(answer.streaming(stream::empty::<io::Result<Bytes>>()));
    }
    let (client, mut chunks) = mpsc::channel(1);
    let archive = Archive {
        service: service.clone(),
        principal: auth::principal(request),
        folder: folder.clone(),
        unsent: RefCell::default(),
        client,
    };
    let writing = stream::once(Box::pin(async move {
        let _permit = permit;
        archive.write_files(&page.objects).await.err().map(Err)
    }));
    // The body itself runs the writer, so the writer ends when the client leaves.
    Ok(answer.streaming(stream::select(
        stream::poll_fn(move |waking| chunks.poll_recv(waking)).map(Ok),
        writing.filter_map(ready),
    )))
}

/// The names of files in an archive. Keys allow what file systems do not, so some differ from their
/// paths:
///
/// - An empty segment, a backslash and a colon become `_`, because they could lead out of the
///   target folder.
/// - A file gets a suffix such as `~1` if its name belongs to a folder (`docs` beside
///   `docs/index.html`), or to another file.
fn entry_names(paths: &[&str]) -> Vec<String> {
    let safe = |segment: &str| {
        if segment.is_empty() {
            "_".to_owned()
        } else {
            segment.replace(['\\', ':'], "_")
        }
    };
    let mut names = Vec::from_iter(
        paths
            .iter()
            .map(|path| Vec::from_iter(path.split('/').map(safe)).join("/")),
    );
    let wanted = BTreeSet::from_iter(names.clone());
    let has_children = |name: &str| {
        let folder = format!("{name}/");
        wanted
            .range::<String, _>(&folder..)
            .next()
            .is_some_and(|next| next.starts_with(&folder))
    };
    let mut taken = BTreeSet::new();
    let mut suffix = 0;
    for name in &mut names {
        let original = name.clone();
        while has_children(name)
            || *name != original && wanted.contains(name)
            || !taken.insert(name.clone())
        {
            suffix += 1;
            *name = format!("{original}~{suffix}");
        }
    }
    names
}

/// An archive on its way to a client.
struct Archive {
    service: Data<Service>,
    principal: Principal,
    folder: KeyPath,
    /// What the library has written since the last chunk of a payload.
    unsent: RefCell<Vec<u8>>,
    client: mpsc::Sender<Bytes>,
}

impl Archive {
    async fn write_files(&self, objects: &[ListedObject]) -> io::Result<()> {
        let mut zip = ZipArchiveWriter::new(self);
        let keys = Vec::from_iter(
            objects
                .iter()
                .map(|object| object.key.as_str())
                .filter(|key| !is_folder(key)),
        );
        let paths = Vec::from_iter(
            keys.iter()
                .map(|key| key.strip_prefix(&self.folder.key).unwrap_or(key)),
        );
        for (key, name) in keys.into_iter().zip(entry_names(&paths)) {
            self.write_file(&mut zip, key, name).await?;
        }
        zip.finish().map_err(io::Error::other)?;
        self.send().await
    }

    async fn write_file(
        &self,
        zip: &mut ZipArchiveWriter<&Self>,
        key: &str,
        name: String,
    ) -> io::Result<()> {
        let failed = |error: Error| io::Error::other(error.describe().2);
        let blob = self.folder.with_key(key.to_owned()).id();
        let read = self.service.read_live(blob).await.map_err(failed)?;
        // A public folder may have private objects.
        let read = read.filter(|(found, _)| {
            self.service
                .authorize_version(&self.principal, found)
                .is_ok()
        });
        let Some((written, payload, opened)) =
            read.map(|(found, opened)| (found.date(), found.payload, opened))
        else {
            return Ok(());
        };
        let modified =
            UtcDateTime::from_unix((written.min(self.service.now()).0 / 1000).cast_signed());
        let (entry, config) = zip
            .new_file(name)
            .last_modified(modified)
            .unix_permissions(0o100_644)
            .start()
            .map_err(io::Error::other)?;
        let mut file = config.wrap(entry);
        let mut chunks = pin!(opened.stream(0..payload.size));
        while let Some(chunk) = chunks.try_next().await? {
            file.write_all(&chunk)?;
            self.service
                .blobs
                .counts
                .downloaded_bytes
                .inc_by(chunk.len() as u64);
            self.send().await?;
        }
        file.finish()
            .and_then(|(entry, sums)| entry.finish(sums))
            .map_err(io::Error::other)?;
        self.send().await
    }

    async fn send(&self) -> io::Result<()> {
        self.client
            .send(self.unsent.take().into())
            .await
            .map_err(io::Error::other)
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
