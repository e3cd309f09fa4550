//! Chooses the Content Security Policy (CSP) for serving an uploaded file, to prevent cross-site
//! scripting (XSS).
//!
//! If an uploaded script ran on the node's origin, it could steal the console's access key and call
//! the API. Uploaded scripts may therefore run only when their bucket is served under its own host
//! name.

use actix_web::http::header::HeaderValue;
use gossip_cdn_schema::headers::essence;

/// No script, no plug-in, no request: only what a browser needs to show an image, a sound or a
/// video.
const CSP: &str =
    "sandbox; default-src 'none'; img-src 'self'; media-src 'self'; style-src 'unsafe-inline'";
/// The policy for a PDF. It has no sandbox, because some browsers do not show a PDF in one. No
/// browser runs a PDF's scripts on this origin.
const CSP_OF_PDF: &str = "default-src 'none'";
/// No script and no form, but styles, fonts and pictures from this node. The page keeps its origin,
/// because the files of a private bucket go to no other.
const CSP_OF_PAGE: &str = "sandbox allow-same-origin allow-downloads allow-popups \
                           allow-popups-to-escape-sandbox; default-src 'none'; img-src 'self' \
                           data:; media-src 'self'; font-src 'self' data:; style-src 'self' \
                           'unsafe-inline'";

/// What a browser may do with a payload. That depends on the URL by which it gets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentPolicy {
    /// By its GUID. The browser saves a page.
    Blob,
    /// By its key, under the node's name. The browser shows a page without running it.
    Sandbox,
    /// Under the own name of its bucket, as from any web server.
    Site,
}

impl ContentPolicy {
    /// Returns the `Content-Security-Policy` for a file of that media type. The files of a site get
    /// none.
    pub fn header(self, media_type: &str) -> Option<HeaderValue> {
        // Given a comma-separated list of types, a browser uses the last. So a list does not count
        // as PDF, even if it begins with that type.
        let is_pdf = essence(media_type) == "application/pdf" && !media_type.contains(',');
        let policy = match self {
            Self::Site => return None,
            Self::Blob | Self::Sandbox if is_pdf => CSP_OF_PDF,
            Self::Blob => CSP,
            Self::Sandbox => CSP_OF_PAGE,
        };
        Some(HeaderValue::from_static(policy))
    }
}
