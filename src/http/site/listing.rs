//! Renders the page of a folder, which is what the recipient of a shared link sees.
//!
//! 1. The links are relative, so they work under any URL at which the bucket is served.
//! 2. A browser gets pictures and videos as a grid of thumbnails, and a script that opens them in a
//!    viewer. The page works without that script. Other clients get only a list, because they would
//!    follow the links of thumbnails too.
//! 3. The grid comes before the other files. It is in the order of capture, and then in that of the
//!    names.

use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::size::Rounded;
use gossip_cdn_server::assets::Assets;
use gossip_cdn_server::page::{Page, Text};
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::{Error, Service, media};
use gossip_cdn_store::{KeyQuery, ListedObject};

use crate::auth;
use crate::generated;
use crate::key_path::KeyPath;
use crate::links::base_url_of;
use crate::shares::uploads::FORM;

/// Most entries of one page.
const LIMIT: usize = 1000;
/// The same for a browser. Pictures are sorted only within a page.
const ALBUM_LIMIT: usize = 5000;

/// Writes the links of a folder's page.
struct Links<'a> {
    folder: &'a str,
    /// The query of the shared link that opened the page, as HTML. Every link must carry it.
    share: Option<String>,
}

impl Links<'_> {
    /// A query with this parameter, which may be empty.
    fn query(&self, parameter: &str) -> String {
        let parameters = Vec::from_iter(
            [parameter]
                .into_iter()
                .chain(self.share.as_deref())
                .filter(|text| !text.is_empty()),
        );
        if parameters.is_empty() {
            String::new()
        } else {
            format!("?{}", parameters.join("&amp;"))
        }
    }

    fn name<'key>(&self, key: &'key str) -> &'key str {
        key.strip_prefix(self.folder).unwrap_or(key)
    }

    fn row(&self, key: &str, details: &str) -> String {
        let name = self.name(key);
        let query = self.query("");
        format!(
            "<li><a href=\"./{}{query}\">{}</a><span class=\"soft\">{details}</span></li>\n",
            escaped(name),
            Text(name)
        )
    }

    fn tile(&self, key: &str, kind: &str) -> String {
        let name = self.name(key);
        let path = escaped(name);
        let query = self.query("");
        let small = self.query("thumbnail");
        let name = Text(name);
        format!(
            "<li><a class=\"{kind}\" href=\"./{path}{query}\"><span>{name}</span><img \
             loading=\"lazy\" alt=\"\" src=\"./{path}{small}\"></a></li>\n"
        )
    }
}

/// The page of a folder that follows the key `after`.
pub(crate) async fn answer(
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
        limit: if has_gallery { ALBUM_LIMIT } else { LIMIT },
    };
    let page = service
        .buckets
        .of(path.owner)
        .keys(&auth::freshness(request), &path.bucket, query)
        .await?;
    let links = Links {
        folder: &path.key,
        share: auth::link_query(request).map(|query| Text(&query).to_string()),
    };
    let reader = auth::principal(request);
    // Some S3 clients mark a folder with an empty object of its name.
    let files = Vec::from_iter(page.objects.iter().filter(|object| object.key != path.key));
    let mut media = Vec::new();
    let mut rows = String::new();
    for ListedObject {
        key, size, date, ..
    } in &files
    {
        let time = written(date.time, service.now());
        match kind_of(key).filter(|_| has_gallery) {
            Some(kind) => media.push((key, kind)),
            None => {
                rows += &links.row(
                    key,
                    &format!(
                        "{} · <time datetime=\"{time}\">{time:.10}</time>",
                        Rounded(*size)
                    ),
                )
            }
        }
    }
    let blobs = Vec::from_iter(
        media
            .iter()
            .map(|(key, _)| path.with_key((*key).clone()).id()),
    );
    let mut media = Vec::from_iter(
        service
            .capture_times(&reader, &blobs)
            .await
            .into_iter()
            .zip(media),
    );
    media.sort_by_cached_key(|(time, (key, _))| (time.unwrap_or(i64::MAX), natural_order(key)));
    let tiles = String::from_iter(media.iter().map(|(_, (key, kind))| links.tile(key, kind)));

    let parent = path
        .key
        .strip_suffix('/')
        .map(|folder| folder.trim_end_matches(|letter| letter != '/'));
    let may_list = |parent: &&str| {
        service.allows(
            &reader,
            Right::Read,
            Resource::Listing(path.owner, &path.bucket, parent),
        )
    };
    let up = parent.filter(may_list).map(|_| {
        format!(
            "<p class=\"back\"><a href=\"../{}\">Parent folder</a></p>",
            links.query("")
        )
    });
    let more = page
        .next
        .as_ref()
        .map(|next| links.query(&format!("after={}", escaped(next))));
    let title = path.folder_name();
    let list = |rows: String| {
        if rows.is_empty() {
            rows
        } else {
            format!("<section class=\"card\"><ul>\n{rows}</ul></section>")
        }
    };
    let body = [
        up.unwrap_or_default(),
        format!(
            "<div class=\"title\"><div><h1>{}</h1><p class=\"soft\">{}</p></div><a class=\"button \
             primary\" rel=\"nofollow\" href=\"{}\">Download all</a></div>",
            Text(title),
            contents(
                page.folders.len(),
                &files,
                more.is_some() || !after.is_empty()
            ),
            links.query("zip"),
        ),
        if reader.has_upload_link() {
            FORM.to_owned()
        } else {
            String::new()
        },
        list(
            page.folders
                .iter()
                .map(|folder| links.row(folder, ""))
                .collect(),
        ),
        if tiles.is_empty() {
            String::new()
        } else {
            format!("<ul class=\"gallery\">\n{tiles}</ul>")
        },
        list(rows),
        more.map(|query| {
            format!(
                "<p class=\"row\"><a class=\"button\" rel=\"next\" href=\"{query}\">Next \
                 page</a></p>"
            )
        })
        .unwrap_or_default(),
    ];
    let script = (!tiles.is_empty() || reader.has_upload_link()).then_some("shared/folder.js");
    let cover = cover_of(
        request,
        service,
        files.iter().map(|file| links.name(&file.key)),
    );
    Ok(Page {
        title,
        script,
        body: &body.concat(),
        picture: cover.as_deref(),
        ..Page::default()
    }
    .respond(Assets(&[]), HttpResponse::Ok()))
}

/// The URL of the picture that a messenger shows with a shared link. Only a JPEG is likely to have
/// a thumbnail.
fn cover_of<'a>(
    request: &HttpRequest,
    service: &Service,
    mut names: impl Iterator<Item = &'a str>,
) -> Option<String> {
    let query = auth::link_query(request)?;
    let name = names.find(|name| {
        media::media_type(None, Some(name)).is_ok_and(|found| found == "image/jpeg")
    })?;
    Some(format!(
        "{}{}{}?thumbnail&{query}",
        base_url_of(request, &service.settings),
        request.path(),
        escaped(name)
    ))
}

/// The class of a file's tile; `None` unless it is a picture or a video, whether or not browsers
/// can show it.
fn kind_of(key: &str) -> Option<&'static str> {
    match media::media_type(None, Some(key)).ok()?.split_once('/')? {
        ("image", _) => Some("picture"),
        // These are also the types of TypeScript files and of `go.mod`.
        ("video", kind) if !["mp2t", "mpeg"].contains(&kind) => Some("video"),
        _ => None,
    }
}

/// Sorts names as people do: `2.jpg` comes before `10.jpg`.
fn natural_order(name: &str) -> Vec<(usize, Vec<u8>)> {
    let runs = name
        .as_bytes()
        .chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    runs.map(|run| {
        (
            if run.iter().all(u8::is_ascii_digit) {
                run.len()
            } else {
                usize::MAX
            },
            run.to_ascii_lowercase(),
        )
    })
    .collect()
}

/// Says how much a page lists.
fn contents(folders: usize, files: &[&ListedObject], is_partial: bool) -> String {
    let count = |number: usize, noun: &str| (number > 0).then(|| counted(number, noun));
    let size = (!files.is_empty()).then(|| {
        Rounded(
            files
                .iter()
                .fold(0, |sum, file| file.size.saturating_add(sum)),
        )
        .to_string()
    });
    let parts = Vec::from_iter(
        [count(folders, "folder"), count(files.len(), "file"), size]
            .into_iter()
            .flatten(),
    );
    if parts.is_empty() {
        "This folder is empty.".to_owned()
    } else {
        parts.join(" · ") + if is_partial { " on this page" } else { "" }
    }
}
