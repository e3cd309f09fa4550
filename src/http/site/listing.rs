//! Renders the page of a folder, which is what the recipient of a shared link sees.
//!
//! 1. The links are relative, so they work under any URL at which the bucket is served.
//! 2. A browser gets pictures and videos as a grid of thumbnails, and a script that opens them in a viewer. The page
//!    works without that script. Other clients get only a list, because they would follow the links of thumbnails too.

use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::keys::{base_name, escaped};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::size::Rounded;
use gossip_cdn_server::assets::Assets;
use gossip_cdn_server::page::{Page, Text};
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::read::thumbnails::PICTURES;
use gossip_cdn_service::{Error, Service, media};
use gossip_cdn_store::{KeyQuery, ListedObject};

use crate::auth;
use crate::generated;
use crate::key_path::KeyPath;

/// Most entries of one page.
const LIMIT: usize = 1000;
/// The types of videos that all browsers play.
const VIDEOS: [&str; 3] = ["video/mp4", "video/quicktime", "video/webm"];

/// Writes the links of a folder's page.
struct Links<'a> {
    folder: &'a str,
    /// The query of the shared link that opened the page, as HTML. Every link must carry it.
    share: Option<String>,
}

impl Links<'_> {
    /// A query with this parameter, which may be empty.
    fn query(&self, parameter: &str) -> String {
        let parameters = Vec::from_iter([parameter].into_iter().chain(self.share.as_deref()).filter(|text| !text.is_empty()));
        if parameters.is_empty() { String::new() } else { format!("?{}", parameters.join("&amp;")) }
    }

    fn name<'key>(&self, key: &'key str) -> &'key str {
        key.strip_prefix(self.folder).unwrap_or(key)
    }

    fn row(&self, key: &str, details: &str) -> String {
        let (name, query) = (self.name(key), self.query(""));
        format!("<li><a href=\"./{}{query}\">{}</a><span class=\"soft\">{details}</span></li>\n", escaped(name), Text(name))
    }

    /// The tile of a picture or a video; `None` for other files.
    fn tile(&self, key: &str) -> Option<String> {
        let (name, media_type) = (self.name(key), media::media_type(None, Some(key)).ok()?);
        let kind = if VIDEOS.contains(&&*media_type) { "video" } else { PICTURES.contains(&&*media_type).then_some("picture")? };
        let (path, query, small, name) = (escaped(name), self.query(""), self.query("thumbnail"), Text(name));
        Some(format!(
            "<li><a class=\"{kind}\" href=\"./{path}{query}\"><span>{name}</span><img loading=\"lazy\" alt=\"\" src=\"./{path}{small}\"></a></li>\n"
        ))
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
    let query = KeyQuery { prefix: &path.key, delimiter: "/", after, limit: LIMIT };
    let page = service.buckets.of(path.owner).keys(&auth::freshness(request), &path.bucket, query).await?;
    let links = Links { folder: &path.key, share: auth::link_query(request).map(|query| Text(&query).to_string()) };
    // Some S3 clients mark a folder with an empty object of its name.
    let files = Vec::from_iter(page.objects.iter().filter(|object| object.key != path.key));
    let (mut tiles, mut rows) = (String::new(), String::from_iter(page.folders.iter().map(|folder| links.row(folder, ""))));
    for ListedObject { key, size, date, .. } in &files {
        let time = written(date.time, service.now());
        match links.tile(key).filter(|_| has_gallery) {
            Some(tile) => tiles += &tile,
            None => rows += &links.row(key, &format!("{} · <time datetime=\"{time}\">{time:.10}</time>", Rounded(*size))),
        }
    }
    let parent = path.key.strip_suffix('/').map(|folder| folder.trim_end_matches(|letter| letter != '/'));
    let may_list =
        |parent: &&str| service.allows(&auth::principal(request), Right::Read, Resource::Listing(path.owner, &path.bucket, parent));
    let up = parent.filter(may_list).map(|_| format!("<p class=\"back\"><a href=\"../{}\">Parent folder</a></p>", links.query("")));
    let more = page.next.as_ref().map(|next| links.query(&format!("after={}", escaped(next))));
    let whole = format!("{}/{}", path.bucket, path.key);
    let title = base_name(whole.trim_end_matches('/'));
    let body = [
        up.unwrap_or_default(),
        format!(
            "<div class=\"title\"><div><h1>{}</h1><p class=\"soft\">{}</p></div>\
             <a class=\"button primary\" rel=\"nofollow\" href=\"{}\">Download all</a></div>",
            Text(title),
            contents(page.folders.len(), &files, more.is_some() || !after.is_empty()),
            links.query("zip"),
        ),
        if rows.is_empty() { String::new() } else { format!("<section class=\"card\"><ul>\n{rows}</ul></section>") },
        if tiles.is_empty() { String::new() } else { format!("<ul class=\"gallery\">\n{tiles}</ul>") },
        more.map(|query| format!("<p class=\"row\"><a class=\"button\" rel=\"next\" href=\"{query}\">Next page</a></p>"))
            .unwrap_or_default(),
    ];
    let script = (!tiles.is_empty()).then_some("gallery.js");
    Ok(Page { title, whose: "", script, body: &body.concat(), foot: "" }.respond(Assets(&[]), HttpResponse::Ok()))
}

/// Says how much a page lists.
fn contents(folders: usize, files: &[&ListedObject], is_partial: bool) -> String {
    let count = |number: usize, noun: &str| (number > 0).then(|| counted(number, noun));
    let size = (!files.is_empty()).then(|| Rounded(files.iter().fold(0, |sum, file| file.size.saturating_add(sum))).to_string());
    let parts = Vec::from_iter([count(folders, "folder"), count(files.len(), "file"), size].into_iter().flatten());
    if parts.is_empty() { "This folder is empty.".to_owned() } else { parts.join(" · ") + if is_partial { " on this page" } else { "" } }
}
