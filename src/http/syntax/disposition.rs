//! Builds the `Content-Disposition` header (RFC 6266), which sets a download's file name and
//! determines whether a browser displays the file or saves it.
//!
//! 1. By default, only text files and the media types in [`INLINE`] open in the browser. Everything
//!    else is saved as a download, including HTML, SVG and XML. So scripts in untrusted uploads
//!    never run on the node's origin. Pages in buckets are an exception: they open if they are
//!    sandboxed, or served under the bucket's own host name.
//! 2. A link to a text file displays the text. Browsers would save types such as `text/csv`, and
//!    text types that they do not know, so such files are served to browsers as `text/plain`.
//! 3. File names are sanitized: they cannot cause path traversal, disguise their extension with
//!    Unicode bidirectional controls, or break the header's syntax.

use actix_web::http::header::HeaderValue;
use gossip_cdn_protocol::Payload;
use gossip_cdn_schema::headers::essence;
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_server::content_policy::ContentPolicy;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Types that a browser shows without running anything in them, besides texts. Playlists are left
/// out, because they make a browser request other URLs.
const INLINE: &[&str] = &[
    "application/javascript",
    "application/json",
    "application/ogg",
    "application/pdf",
    "audio/aac",
    "audio/flac",
    "audio/matroska",
    "audio/mp3",
    "audio/mp4",
    "audio/mpeg",
    "audio/ogg",
    "audio/wav",
    "audio/webm",
    "audio/x-m4a",
    "audio/x-matroska",
    "audio/x-wav",
    "image/apng",
    "image/avif",
    "image/bmp",
    "image/gif",
    "image/jpeg",
    "image/jxl",
    "image/png",
    "image/vnd.microsoft.icon",
    "image/webp",
    "image/x-icon",
    "video/3gpp",
    "video/matroska",
    "video/mp4",
    "video/ogg",
    "video/quicktime",
    "video/webm",
    "video/x-m4v",
    "video/x-matroska",
];

/// Texts that can contain something for a browser to run.
const ACTIVE: &[&str] = &["html", "xml", "xsl"];

/// Texts that a browser hands on to another program.
const HANDED_ON: &[&str] = &["calendar", "vcard", "x-vcard"];

/// The characters that RFC 8187 allows in an extended value.
const EXTENDED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'!')
    .remove(b'#')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b'-')
    .remove(b'.')
    .remove(b'^')
    .remove(b'_')
    .remove(b'`')
    .remove(b'|')
    .remove(b'~');

/// A name without folders, control characters and direction overrides; `None` if nothing is left.
pub(crate) fn clean_name(name: &str) -> Option<String> {
    // Some clients send whole paths, of either kind.
    let last = name.rsplit(['/', '\\']).next().unwrap_or_default();
    let kept: String = last
        .chars()
        .filter(|c| !c.is_control() && !is_layout_control(*c))
        .collect();
    let kept = kept.trim();
    if kept.is_empty() || kept == "." || kept == ".." {
        None
    } else {
        Some(kept.to_owned())
    }
}

/// Characters that change the direction of the text around them, or end the line.
fn is_layout_control(c: char) -> bool {
    matches!(c, '\u{061C}' | '\u{200E}' | '\u{200F}' | '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}' | '\u{FEFF}')
}

/// Whether a media type may be opened in the browser.
pub(crate) fn is_inline(media_type: &str) -> bool {
    let essence = essence(media_type);
    match essence.strip_prefix("text/") {
        Some(kind) => !ACTIVE.contains(&kind),
        None => INLINE.contains(&&*essence),
    }
}

/// Whether a payload reaches the client as plain text, or with a type in [`INLINE`]. Unlike
/// [`is_inline`], this trusts no other type of text.
pub(crate) fn is_passive(media_type: &str, in_browser: bool) -> bool {
    let essence = essence(media_type);
    let is_plain_text = essence == "text/plain" || in_browser && readable(media_type).is_some();
    // A browser takes the last type of a list.
    !media_type.contains(',') && (is_plain_text || INLINE.contains(&&*essence))
}

/// Whether that is the type of a PDF.
pub(crate) fn is_pdf(media_type: &str) -> bool {
    essence(media_type) == "application/pdf"
}

/// The type with which every browser shows a text that is not of that type already; `None` if
/// nothing needs to change.
pub(crate) fn readable(media_type: &str) -> Option<String> {
    let essence = essence(media_type);
    essence
        .strip_prefix("text/")
        .filter(|kind| *kind != "plain" && !ACTIVE.contains(kind) && !HANDED_ON.contains(kind))?;
    let parameters = media_type
        .split_once(';')
        .map_or(String::new(), |(_, parameters)| format!(";{parameters}"));
    Some(["text/plain", &parameters].concat())
}

/// The `Content-Disposition` of a payload.
pub(crate) fn content_disposition(
    media_type: &str,
    file_name: Option<&str>,
    download: bool,
) -> HeaderValue {
    let kind = if download || !is_inline(media_type) {
        "attachment"
    } else {
        "inline"
    };
    let fallback = HeaderValue::from_static(if kind == "inline" {
        "inline"
    } else {
        "attachment"
    });
    let Some(name) = file_name.and_then(clean_name) else {
        return fallback;
    };
    let mut text = [kind, "; filename=\"", &ascii_name(&name), "\""].concat();
    // Browsers read percent signs and quotes differently in the plain form.
    if !name.is_ascii() || name.contains(['%', '"', '\\']) {
        text.push_str("; filename*=UTF-8''");
        text.extend(utf8_percent_encode(&name, EXTENDED));
    }
    HeaderValue::from_str(&text).unwrap_or(fallback)
}

/// The name for clients that know only ASCII.
fn ascii_name(name: &str) -> String {
    name.chars()
        .map(|c| {
            if matches!(c, ' '..='~') && !matches!(c, '"' | '%' | '\\') {
                c
            } else {
                '_'
            }
        })
        .collect()
}

/// The types of pages.
const PAGES: [&str; 3] = ["application/xhtml+xml", "image/svg+xml", "text/html"];

/// The `Content-Disposition` of a payload. The one that an object keeps cannot open what a browser
/// has to save.
pub(crate) fn of_payload(policy: ContentPolicy, payload: &Payload, save: bool) -> HeaderValue {
    let media_type = &payload.media_type;
    let Some(object) = payload.object() else {
        return content_disposition(media_type, payload.file_name(), save);
    };
    let is_page = !save
        && (policy == ContentPolicy::Site
            || policy == ContentPolicy::Sandbox && PAGES.contains(&&*essence(media_type)));
    let opens = is_page || !save && is_inline(media_type);
    let kept = object
        .headers
        .get("content-disposition")
        .filter(|kept| opens || essence(kept) == "attachment");
    match kept.and_then(|kept| HeaderValue::from_str(kept).ok()) {
        Some(kept) => kept,
        None if is_page => HeaderValue::from_static("inline"),
        None => content_disposition(media_type, Some(base_name(&object.key)), save),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lose_folders_controls_and_direction_overrides() {
        assert_eq!(clean_name("photo.jpg").as_deref(), Some("photo.jpg"));
        assert_eq!(clean_name("../../etc/passwd").as_deref(), Some("passwd"));
        assert_eq!(clean_name("C:\\temp\\a.txt").as_deref(), Some("a.txt"));
        assert_eq!(clean_name("a\r\nb\u{0}.txt").as_deref(), Some("ab.txt"));
        assert_eq!(
            clean_name("gpj\u{202E}exe.png").as_deref(),
            Some("gpjexe.png")
        );
        assert_eq!(
            clean_name("ключ 日本.txt").as_deref(),
            Some("ключ 日本.txt")
        );
        for nothing in ["", "/", "..", "a/", "\u{202E}", " ", "\\..\\"] {
            assert_eq!(clean_name(nothing), None, "{nothing:?}");
        }
    }

    #[test]
    fn only_the_listed_types_open_in_the_browser() {
        for shown in [
            "image/png",
            "TEXT/plain; charset=utf-8",
            "text/x-rust",
            "text/csv",
            "application/pdf",
            "application/json",
            "video/mp4",
        ] {
            assert!(is_inline(shown), "{shown}");
        }
        for saved in [
            "text/html",
            "TEXT/XML",
            "image/svg+xml",
            "application/xml",
            "application/xhtml+xml",
            "application/octet-stream",
            "",
        ] {
            assert!(!is_inline(saved), "{saved}");
        }
    }

    #[test]
    fn a_type_is_passive_only_if_it_is_listed_or_sent_as_plain_text() {
        assert!(
            is_passive("Image/PNG", false)
                && is_passive("text/plain; charset=utf-8", false)
                && is_passive("text/csv", true)
        );
        assert!(!is_passive("text/unknown", false));
        for active in [
            "text/html",
            "text/xsl",
            "image/svg+xml",
            "multipart/related",
            "image/png; a=b, text/html",
            "text/a; b=c, text/html",
            "",
        ] {
            assert!(!is_passive(active, true), "{active}");
        }
    }

    #[test]
    fn a_text_of_any_other_type_has_a_readable_one() {
        assert_eq!(
            readable("Text/CSV; charset=utf-8").as_deref(),
            Some("text/plain; charset=utf-8")
        );
        assert_eq!(readable("text/markdown").as_deref(), Some("text/plain"));
        for kept in [
            "text/plain; charset=utf-8",
            "text/html",
            "text/calendar",
            "image/png",
            "application/json",
        ] {
            assert_eq!(readable(kept), None, "{kept}");
        }
    }

    #[test]
    fn names_beyond_ascii_are_sent_twice() {
        let header = |name| {
            content_disposition("image/png", Some(name), false)
                .to_str()
                .unwrap()
                .to_owned()
        };
        assert_eq!(header("a b.png"), "inline; filename=\"a b.png\"");
        assert_eq!(
            header("é.png"),
            "inline; filename=\"_.png\"; filename*=UTF-8''%C3%A9.png"
        );
        assert_eq!(
            header("50%\".png"),
            "inline; filename=\"50__.png\"; filename*=UTF-8''50%25%22.png"
        );
        assert_eq!(content_disposition("image/png", None, false), "inline");
        assert_eq!(
            content_disposition("image/png", Some("a"), true),
            "attachment; filename=\"a\""
        );
        assert_eq!(
            content_disposition("text/html", Some("a"), false),
            "attachment; filename=\"a\""
        );
    }
}
