//! Serves the console's static files (scripts, style sheet and icon) under `/-/assets/`. The files
//! are embedded in the binary, so there is nothing to install.
//!
//! 1. A file's `ETag` is a hash of its content, and browsers must revalidate the file on each use.
//!    Browsers therefore load the new scripts as soon as the binary is upgraded.
//! 2. Uploaded files are never served under `/-/assets/`.
//! 3. A browser gets the files compressed. Each is compressed once, when it is first requested.

#![expect(
    unreachable_pub,
    reason = "the routing macros put the handler, with the visibility of its route, into a \
              function"
)]

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read as _;

use actix_web::http::{StatusCode, header};
use actix_web::web::{Bytes, Data, Path};
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse, get};
use flate2::Compression;
use flate2::read::GzEncoder;
use gossip_cdn_schema::preconditions::ReadOutcome;
use parking_lot::Mutex;

use crate::preconditions::preconditions_of;
use crate::problem::Problem;

/// A file of a page.
#[derive(Debug, Clone, Copy)]
pub struct Asset {
    /// Its name below `/-/assets/`.
    pub name: &'static str,
    /// Its content.
    pub body: &'static str,
}

/// Embeds files of a folder, whose path is relative to the calling file.
#[macro_export]
macro_rules! assets {
    ($folder:literal: $($name:literal)*) => {
        &[$($crate::assets::Asset {
            name: $name,
            body: include_str!(concat!($folder, "/", $name)),
        }),*]
    };
}

/// The files of this process's page, in the application's data.
#[derive(Debug, Clone, Copy)]
pub struct Assets(pub &'static [Asset]);

impl Asset {
    /// Returns the file's folder if the console loads that folder only when a view needs it.
    pub fn folder_on_demand(&self) -> Option<&'static str> {
        [
            "access/",
            "admin/",
            "manage/",
            "settings/",
            "shared/",
            "traffic/",
        ]
        .into_iter()
        .find(|folder| self.name.starts_with(folder))
    }

    /// Returns the file's media type, by its extension.
    fn media_type(&self) -> &'static str {
        match self.name.rsplit_once('.').map(|(_, extension)| extension) {
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            Some(_) | None => "application/octet-stream",
        }
    }

    /// Returns the file's content, compressed with gzip. It is compressed on the first call, and
    /// then cached.
    pub fn gzipped(&self) -> Bytes {
        /// The key is the uncompressed content, so the map holds at most the embedded files.
        static GZIPPED: Mutex<BTreeMap<&str, Bytes>> = Mutex::new(BTreeMap::new());
        let mut cache = GZIPPED.lock();
        cache
            .entry(self.body)
            .or_insert_with(|| gzip(self.body))
            .clone()
    }

    /// Returns the `ETag` of the file, which differs between its plain and its compressed form.
    fn entity_tag(&self, is_gzipped: bool) -> String {
        // Another release may compute another tag; then the file is sent once more.
        let mut hasher = DefaultHasher::new();
        (self.body, is_gzipped).hash(&mut hasher);
        format!("\"{:016x}\"", hasher.finish())
    }
}

fn gzip(text: &str) -> Bytes {
    let mut bytes = Vec::new();
    GzEncoder::new(text.as_bytes(), Compression::default())
        .read_to_end(&mut bytes)
        .expect("it reads and writes only memory");
    bytes.into()
}

/// Returns whether the client's `Accept-Encoding` prefers gzip to no compression.
fn prefers_gzip(request: &HttpRequest) -> bool {
    let Some(accepted) = request.get_header::<header::AcceptEncoding>() else {
        return false;
    };
    let offered = [header::Encoding::gzip(), header::Encoding::identity()];
    accepted.negotiate(offered.iter()) == Some(header::Encoding::gzip())
}

/// Returns a static file of the console.
#[utoipa::path(
    tag = "node",
    params(("name" = String, Path, description = "The name of the file")),
    responses(
        (status = 200, description = "The file", body = String),
        (status = 304, description = "The file has not changed"),
        (status = 404, description = "No such file", content_type = "application/problem+json"),
    ),
)]
#[get("/-/assets/{name:.*}")]
pub async fn asset(
    request: HttpRequest,
    name: Path<String>,
    assets: Data<Assets>,
) -> Result<HttpResponse, Problem> {
    assets.answer(&request, &name)
}

impl Assets {
    /// Answers a request for the file called `name`: compressed if the client prefers that, or with
    /// 304 if the client already has it.
    pub fn answer(self, request: &HttpRequest, name: &str) -> Result<HttpResponse, Problem> {
        let Some(file) = self.0.iter().find(|file| file.name == name) else {
            return Err(Problem::of_status(StatusCode::NOT_FOUND));
        };
        let is_gzipped = prefers_gzip(request);
        let etag = file.entity_tag(is_gzipped);
        let status = match preconditions_of(request.headers()).of_response(Some(&etag), None) {
            ReadOutcome::Proceed => StatusCode::OK,
            ReadOutcome::NotModified => StatusCode::NOT_MODIFIED,
            ReadOutcome::Failed => return Err(Problem::of_status(StatusCode::PRECONDITION_FAILED)),
        };

        let mut response = HttpResponse::build(status);
        response
            .insert_header((header::ETAG, etag))
            .insert_header((header::VARY, "Accept-Encoding"))
            .insert_header((header::CACHE_CONTROL, "no-cache"))
            .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
            .insert_header((
                header::CONTENT_SECURITY_POLICY,
                "default-src 'none'; sandbox",
            ));
        if status == StatusCode::NOT_MODIFIED {
            return Ok(response.finish());
        }

        response.content_type(file.media_type());
        if is_gzipped {
            response.insert_header((header::CONTENT_ENCODING, "gzip"));
            return Ok(response.body(file.gzipped()));
        }
        Ok(response.body(file.body))
    }
}

#[cfg(test)]
mod tests {
    use actix_web::App;
    use actix_web::test::{TestRequest, call_service, init_service};

    use super::*;

    #[actix_web::test]
    async fn a_file_is_sent_once_and_another_name_is_nothing() {
        let files = Assets(&[
            Asset {
                name: "a.js",
                body: "1",
            },
            Asset {
                name: "b.css",
                body: "1",
            },
        ]);
        let app = init_service(App::new().app_data(Data::new(files)).service(asset)).await;
        let ask = |path: &str| TestRequest::get().uri(path);
        let first = call_service(&app, ask("/-/assets/a.js").to_request()).await;
        assert_eq!(
            first.headers().get("content-type").unwrap(),
            "text/javascript; charset=utf-8"
        );
        let again = ask("/-/assets/a.js")
            .insert_header((
                "if-none-match",
                first.headers().get("etag").unwrap().clone(),
            ))
            .to_request();
        assert_eq!(
            call_service(&app, again).await.status(),
            StatusCode::NOT_MODIFIED
        );
        let style = call_service(&app, ask("/-/assets/b.css").to_request()).await;
        assert_eq!(
            style.headers().get("content-type").unwrap(),
            "text/css; charset=utf-8"
        );
        let packed = call_service(
            &app,
            ask("/-/assets/a.js")
                .insert_header(("accept-encoding", "gzip, br"))
                .to_request(),
        )
        .await;
        assert_ne!(packed.headers().get("etag"), first.headers().get("etag"));
        let packed = actix_web::test::read_body(packed).await;
        assert_eq!(
            std::io::read_to_string(flate2::read::GzDecoder::new(&packed[..])).unwrap(),
            "1"
        );
        for nothing in ["/-/assets/c.js", "/-/assets/..%2fa.js", "/-/assets/"] {
            assert_eq!(
                call_service(&app, ask(nothing).to_request()).await.status(),
                StatusCode::NOT_FOUND,
                "{nothing}"
            );
        }
    }
}
