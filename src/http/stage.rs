//! What a browser may do with a payload. That depends on the way by which it came.
//!
//! A script under the node's name could read the token of the node's page and use the API. So scripts run only under a
//! bucket's own name.

use actix_web::http::header::HeaderValue;
use gossip_cdn_protocol::Payload;

use super::disposition::{content_disposition, is_inline};
use super::keys::base_name;
use super::media::essence;

/// No script, no plug-in, no request: only what a browser needs to show an image, a sound or a film.
const CSP: &str = "sandbox; default-src 'none'; img-src 'self'; media-src 'self'; style-src 'unsafe-inline'";
/// The same for a PDF. Some browsers do not show one in a sandbox, and none runs anything of it on this origin.
const CSP_OF_PDF: &str = "default-src 'none'";
/// No script and no form, but styles, fonts and pictures from this node. The page keeps its origin, because the files
/// of a private bucket go to no other.
const CSP_OF_PAGE: &str = "sandbox allow-same-origin allow-downloads allow-popups allow-popups-to-escape-sandbox; default-src 'none'; \
                           img-src 'self' data:; media-src 'self'; font-src 'self' data:; style-src 'self' 'unsafe-inline'";
/// The types of pages.
const PAGES: [&str; 3] = ["application/xhtml+xml", "image/svg+xml", "text/html"];

/// Where a browser gets a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// By its GUID. The browser saves a page.
    Blob,
    /// By its key, under the node's name. The browser shows a page without running it.
    Sandbox,
    /// Under the own name of its bucket, as from any web server.
    Site,
}

impl Stage {
    /// The content security policy of a payload of that type.
    pub(crate) fn policy(self, media_type: &str) -> Option<HeaderValue> {
        Some(HeaderValue::from_static(match self {
            Self::Site => return None,
            // A browser takes the last type of a list.
            _ if essence(media_type) == "application/pdf" && !media_type.contains(',') => CSP_OF_PDF,
            Self::Blob => CSP,
            Self::Sandbox => CSP_OF_PAGE,
        }))
    }

    /// The `Content-Disposition` of a payload. The one that an object keeps cannot open what a browser has to save.
    pub(super) fn disposition(self, payload: &Payload, save: bool) -> HeaderValue {
        let Payload { media_type, file_name, object, .. } = payload;
        let Some(object) = object else { return content_disposition(media_type, file_name.as_deref(), save) };
        let is_page = !save && (self == Self::Site || self == Self::Sandbox && PAGES.contains(&&*essence(media_type)));
        let opens = is_page || !save && is_inline(media_type);
        let kept = object.headers.get("content-disposition").filter(|kept| opens || essence(kept) == "attachment");
        match kept.and_then(|kept| HeaderValue::from_str(kept).ok()) {
            Some(kept) => kept,
            None if is_page => HeaderValue::from_static("inline"),
            None => content_disposition(media_type, Some(base_name(&object.key)), save),
        }
    }
}
