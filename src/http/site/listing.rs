//! Renders the page of a folder, which is what the recipient of a shared link sees.
//!
//! 1. The links are relative, so they work under any URL at which the bucket is served.
//! 2. A browser gets pictures and videos as a grid of thumbnails, and a script that opens them in a
//!    viewer. The page works without that script. Other clients get only a list, because they would
//!    follow the links of thumbnails too.
//! 3. The grid comes before the other files. It is in the order of capture, and then in that of the
//!    names.

use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::{BlobId, WallTime};
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::size::Rounded;
use gossip_cdn_server::assets::Assets;
use gossip_cdn_server::page::{Page, Text};
use gossip_cdn_service::auth::{Principal, Resource};
use gossip_cdn_service::{Error, Service, media};
use gossip_cdn_store::{KeyQuery, ListedObject};

use crate::auth;
use crate::generated;
use crate::key_path::KeyPath;
use crate::links::base_url_of;
use crate::shares::uploads::FORM;

/// The maximum number of entries on one page.
const LIMIT: usize = 1000;
/// The maximum number of entries on a page with a gallery. It is higher, because pictures are
/// sorted only within a page.
const GALLERY_LIMIT: usize = 5000;

/// A picture or a video in the gallery.
struct Tile<'a> {
    key: &'a str,
    /// The CSS class, which distinguishes pictures from videos.
    class: &'static str,
}

/// Renders the links on a folder's page.
struct Links<'a> {
    /// The key of the folder.
    folder: &'a str,
    /// The query of the shared link that opened the page, as HTML. Every link must carry it.
    share: Option<String>,
}

impl Links<'_> {
    /// Returns the query string of a link, as HTML. It consists of `parameter`, which may be empty,
    /// and the token of the shared link.
    fn query(&self, parameter: &str) -> String {
        match &self.share {
            None if parameter.is_empty() => String::new(),
            None => format!("?{parameter}"),
            Some(share) if parameter.is_empty() => format!("?{share}"),
            Some(share) => format!("?{parameter}&amp;{share}"),
        }
    }

    /// Returns `key` relative to the folder.
    fn name<'key>(&self, key: &'key str) -> &'key str {
        key.strip_prefix(self.folder).unwrap_or(key)
    }

    /// Renders a list item that links to `key`, followed by the HTML in `details`.
    fn row(&self, key: &str, details: &str) -> String {
        let name = self.name(key);
        let query = self.query("");
        format!(
            "<li><a href=\"./{}{query}\">{}</a><span class=\"soft\">{details}</span></li>\n",
            escaped(name),
            Text(name)
        )
    }

    /// Renders a list item for `file`, with its size and its date.
    fn file_row(&self, file: &ListedObject, now: WallTime) -> String {
        let time = written(file.date.time, now);
        let size = Rounded(file.size);
        // The first ten characters of the time are the date.
        let details = format!("{size} · <time datetime=\"{time}\">{time:.10}</time>");
        self.row(&file.key, &details)
    }

    /// Renders a list item that shows the thumbnail of a file, and links to the file.
    fn tile(&self, tile: &Tile<'_>) -> String {
        let name = self.name(tile.key);
        let class = tile.class;
        let path = escaped(name);
        let query = self.query("");
        let thumbnail_query = self.query("thumbnail");
        let label = Text(name);
        format!(
            "<li><a class=\"{class}\" href=\"./{path}{query}\"><span>{label}</span><img \
             loading=\"lazy\" alt=\"\" src=\"./{path}{thumbnail_query}\"></a></li>\n"
        )
    }

    /// Renders the heading, with a summary of the contents and a button that downloads the folder.
    fn heading(&self, title: &str, summary: &str) -> String {
        format!(
            "<div class=\"title\"><div><h1>{}</h1><p class=\"soft\">{summary}</p></div><a \
             class=\"button primary\" rel=\"nofollow\" href=\"{}\">Download all</a></div>",
            Text(title),
            self.query("zip"),
        )
    }

    /// Renders the link to the parent folder.
    fn parent(&self) -> String {
        let query = self.query("");
        format!("<p class=\"back\"><a href=\"../{query}\">Parent folder</a></p>")
    }

    /// Renders the link to the page that begins after `last_key`.
    fn next_page(&self, last_key: &str) -> String {
        let query = self.query(&format!("after={}", escaped(last_key)));
        format!(
            "<p class=\"row\"><a class=\"button\" rel=\"next\" href=\"{query}\">Next page</a></p>"
        )
    }
}

/// Responds with one page of the listing of the folder at `path`. The page begins after the key
/// `after`. With `has_gallery`, pictures and videos are shown as thumbnails.
pub(crate) async fn respond(
    request: &HttpRequest,
    service: &Service,
    path: &KeyPath,
    after: &str,
    has_gallery: bool,
) -> Result<HttpResponse, Error> {
    generated::check_preconditions(request)?;
    let query = KeyQuery {
        prefix: &path.key,
        delimiter: "/",
        after,
        limit: if has_gallery { GALLERY_LIMIT } else { LIMIT },
    };
    let listing = service
        .buckets
        .of(path.owner)
        .keys(&auth::freshness(request), &path.bucket, query)
        .await?;
    // Some S3 clients mark a folder with an empty object of its name.
    let files: Vec<&ListedObject> = listing
        .objects
        .iter()
        .filter(|object| object.key != path.key)
        .collect();

    let reader = auth::principal(request);
    let links = Links {
        folder: &path.key,
        share: auth::link_query(request).map(|query| Text(&query).to_string()),
    };
    let folder_rows: String = listing
        .folders
        .iter()
        .map(|folder| links.row(folder, ""))
        .collect();
    let mut file_rows = String::new();
    let mut tiles = Vec::new();
    for file in &files {
        if has_gallery && let Some(class) = tile_class(&file.key) {
            tiles.push(Tile {
                key: &file.key,
                class,
            });
        } else {
            file_rows += &links.file_row(file, service.now());
        }
    }
    let tiles = sort_by_capture_time(service, &reader, path, tiles).await;

    let title = path.folder_name();
    let has_other_pages = listing.next.is_some() || !after.is_empty();
    let summary = summarize(listing.folders.len(), &files, has_other_pages);
    let mut body = String::new();
    if may_list_parent(service, &reader, path) {
        body += &links.parent();
    }
    body += &links.heading(title, &summary);
    if reader.has_upload_link() {
        body += FORM;
    }
    body += &card(&folder_rows);
    if !tiles.is_empty() {
        let items: String = tiles.iter().map(|tile| links.tile(tile)).collect();
        body += &format!("<ul class=\"gallery\">\n{items}</ul>");
    }
    body += &card(&file_rows);
    if let Some(last_key) = &listing.next {
        body += &links.next_page(last_key);
    }

    let needs_script = !tiles.is_empty() || reader.has_upload_link();
    let names = files.iter().map(|file| links.name(&file.key));
    let cover = cover_of(request, service, names);
    let page = Page {
        title,
        script: needs_script.then_some("shared/folder.js"),
        body: &body,
        picture: cover.as_deref(),
        ..Page::default()
    };
    Ok(page.respond(Assets(&[]), HttpResponse::Ok()))
}

/// Sorts `tiles` by the time at which they were taken, and then by name. Files without a known time
/// come last.
async fn sort_by_capture_time<'a>(
    service: &Service,
    reader: &Principal,
    folder: &KeyPath,
    tiles: Vec<Tile<'a>>,
) -> Vec<Tile<'a>> {
    let blobs: Vec<BlobId> = tiles
        .iter()
        .map(|tile| folder.with_key(tile.key.to_owned()).id())
        .collect();
    let times = service.capture_times(reader, &blobs).await;

    let mut timed_tiles: Vec<_> = times.into_iter().zip(tiles).collect();
    timed_tiles
        .sort_by_cached_key(|(time, tile)| (time.unwrap_or(i64::MAX), natural_order(tile.key)));
    timed_tiles.into_iter().map(|(_time, tile)| tile).collect()
}

/// Returns whether `folder` has a parent folder that `reader` may list.
fn may_list_parent(service: &Service, reader: &Principal, folder: &KeyPath) -> bool {
    let Some(without_slash) = folder.key.strip_suffix('/') else {
        return false;
    };
    // Cut off the last segment, so that `a/b` becomes `a/`.
    let parent = without_slash.trim_end_matches(|letter| letter != '/');
    let listing = Resource::Listing(folder.owner, &folder.bucket, parent);
    service.allows(reader, Action::ListBucket, listing)
}

/// Wraps list items in a card. Renders nothing if there are no items.
fn card(rows: &str) -> String {
    if rows.is_empty() {
        return String::new();
    }
    format!("<section class=\"card\"><ul>\n{rows}</ul></section>")
}

/// Returns the URL of the preview picture that messengers show for a shared link, or `None` if the
/// request used no link. The picture is the thumbnail of the first JPEG in `names`, because other
/// types are unlikely to have one.
fn cover_of<'a>(
    request: &HttpRequest,
    service: &Service,
    mut names: impl Iterator<Item = &'a str>,
) -> Option<String> {
    let query = auth::link_query(request)?;
    let name = names.find(|name| {
        media::media_type(None, Some(name)).is_ok_and(|media_type| media_type == "image/jpeg")
    })?;
    Some(format!(
        "{}{}{}?thumbnail&{query}",
        base_url_of(request, &service.settings),
        request.path(),
        escaped(name)
    ))
}

/// Returns the CSS class of a file's tile, judging by its name. Returns `None` unless the file is a
/// picture or a video. Whether browsers can show its format does not matter.
fn tile_class(key: &str) -> Option<&'static str> {
    let media_type = media::media_type(None, Some(key)).ok()?;
    match media_type.split_once('/')? {
        ("image", _) => Some("picture"),
        // The extensions of TypeScript files and of `go.mod` also map to these types.
        ("video", "mp2t" | "mpeg") => None,
        ("video", _) => Some("video"),
        _ => None,
    }
}

/// Returns a key that sorts names as people do: `2.jpg` comes before `10.jpg`, and case is ignored.
///
/// The name is split into runs of digits and runs of other bytes. Each run is preceded by a rank,
/// so that shorter numbers sort before longer ones, and all numbers before text.
fn natural_order(name: &str) -> Vec<(usize, Vec<u8>)> {
    let runs = name
        .as_bytes()
        .chunk_by(|left, right| left.is_ascii_digit() == right.is_ascii_digit());
    let mut sort_key = Vec::new();
    for run in runs {
        let is_number = run.iter().all(u8::is_ascii_digit);
        let rank = if is_number { run.len() } else { usize::MAX };
        sort_key.push((rank, run.to_ascii_lowercase()));
    }
    sort_key
}

/// Summarizes a page of the listing: the numbers of folders and files, and the total size of the
/// files.
fn summarize(folder_count: usize, files: &[&ListedObject], has_other_pages: bool) -> String {
    let mut figures = Vec::new();
    if folder_count > 0 {
        figures.push(counted(folder_count, "folder"));
    }
    if !files.is_empty() {
        let total_size = files
            .iter()
            .map(|file| file.size)
            .fold(0, u64::saturating_add);
        figures.push(counted(files.len(), "file"));
        figures.push(Rounded(total_size).to_string());
    }
    if figures.is_empty() {
        return "This folder is empty.".to_owned();
    }

    let suffix = if has_other_pages { " on this page" } else { "" };
    figures.join(" · ") + suffix
}
