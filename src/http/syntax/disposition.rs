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

/// The subtypes of `text/` that can contain scripts.
const ACTIVE_TEXT: &[&str] = &["html", "xml", "xsl"];

/// The subtypes of `text/` that a browser opens in another program.
const EXTERNAL_TEXT: &[&str] = &["calendar", "vcard", "x-vcard"];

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

/// Removes folders, control characters and direction overrides from a file name. Returns `None` if
/// no usable name is left.
pub(crate) fn clean_name(name: &str) -> Option<String> {
    // Some clients send whole Unix or Windows paths.
    let last_segment = name.rsplit(['/', '\\']).next().unwrap_or_default();
    let printable: String = last_segment
        .chars()
        .filter(|c| !c.is_control() && !is_layout_control(*c))
        .collect();
    match printable.trim() {
        "" | "." | ".." => None,
        cleaned => Some(cleaned.to_owned()),
    }
}

/// Returns whether `c` is an invisible character that changes the layout of the text around it.
fn is_layout_control(c: char) -> bool {
    let is_direction_mark = matches!(c, '\u{061C}' | '\u{200E}' | '\u{200F}');
    let is_direction_override = matches!(c, '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}');
    let is_line_break = matches!(c, '\u{2028}' | '\u{2029}');
    let is_byte_order_mark = c == '\u{FEFF}';
    is_direction_mark || is_direction_override || is_line_break || is_byte_order_mark
}

/// Returns whether a browser may display a file of `media_type`, instead of saving it.
pub(crate) fn is_inline(media_type: &str) -> bool {
    let essence = essence(media_type);
    match essence.strip_prefix("text/") {
        Some(kind) => !ACTIVE_TEXT.contains(&kind),
        None => INLINE.contains(&&*essence),
    }
}

/// Returns whether a browser can safely display a file of `media_type`: the file is sent as plain
/// text, or its type is in [`INLINE`]. `in_browser` says whether the client is a browser, which
/// gets most text types as `text/plain`.
///
/// This is stricter than [`is_inline`], which also accepts other text types.
pub(crate) fn is_passive(media_type: &str, in_browser: bool) -> bool {
    // A browser uses the last type of a list, which could be any type.
    if media_type.contains(',') {
        return false;
    }
    let essence = essence(media_type);
    let is_sent_as_plain_text = in_browser && as_plain_text(media_type).is_some();
    essence == "text/plain" || is_sent_as_plain_text || INLINE.contains(&&*essence)
}

/// Returns whether `media_type` is that of a PDF.
pub(crate) fn is_pdf(media_type: &str) -> bool {
    essence(media_type) == "application/pdf"
}

/// Converts a text type such as `text/csv` to `text/plain` with the same parameters, which every
/// browser displays. Returns `None` if the type must stay as it is.
pub(crate) fn as_plain_text(media_type: &str) -> Option<String> {
    let essence = essence(media_type);
    let subtype = essence.strip_prefix("text/")?;
    if subtype == "plain" || ACTIVE_TEXT.contains(&subtype) || EXTERNAL_TEXT.contains(&subtype) {
        return None;
    }
    match media_type.split_once(';') {
        Some((_, parameters)) => Some(format!("text/plain;{parameters}")),
        None => Some("text/plain".to_owned()),
    }
}

/// Builds the `Content-Disposition` of a file. A browser saves the file if `must_save` is true, or
/// if its type is not safe to display.
pub(crate) fn content_disposition(
    media_type: &str,
    file_name: Option<&str>,
    must_save: bool,
) -> HeaderValue {
    let kind = if must_save || !is_inline(media_type) {
        "attachment"
    } else {
        "inline"
    };
    let without_name = HeaderValue::from_static(kind);
    let Some(name) = file_name.and_then(clean_name) else {
        return without_name;
    };

    let mut text = [kind, "; filename=\"", &ascii_name(&name), "\""].concat();
    // `filename*` has the exact name. It is also needed for percent signs and quotes, because
    // browsers disagree on their meaning in `filename`.
    if !name.is_ascii() || name.contains(['%', '"', '\\']) {
        text.push_str("; filename*=UTF-8''");
        text.extend(utf8_percent_encode(&name, EXTENDED));
    }
    HeaderValue::from_str(&text).unwrap_or(without_name)
}

/// Returns `name` for the plain `filename` parameter. Every character that is not printable ASCII,
/// or that would need escaping, becomes `_`.
fn ascii_name(name: &str) -> String {
    name.chars()
        .map(|c| match c {
            '"' | '%' | '\\' => '_',
            ' '..='~' => c,
            _ => '_',
        })
        .collect()
}

/// The media types of web pages.
const PAGES: [&str; 3] = ["application/xhtml+xml", "image/svg+xml", "text/html"];

/// Builds the `Content-Disposition` of a blob or an object.
///
/// The header that was stored with an object takes precedence, unless it would display a file that
/// browsers must save.
pub(crate) fn of_payload(policy: ContentPolicy, payload: &Payload, must_save: bool) -> HeaderValue {
    let media_type = &payload.media_type;
    let Some(object) = payload.object() else {
        return content_disposition(media_type, payload.file_name(), must_save);
    };
    // A web page is displayed even if its type is not among the safe ones. On a site, every file
    // counts as a page.
    let is_page = match policy {
        ContentPolicy::Site => true,
        ContentPolicy::Sandbox => PAGES.contains(&&*essence(media_type)),
        ContentPolicy::Blob => false,
    };
    let may_display = !must_save && (is_page || is_inline(media_type));

    if let Some(stored) = object.headers.get("content-disposition")
        && (may_display || essence(stored) == "attachment")
        && let Ok(value) = HeaderValue::from_str(stored)
    {
        return value;
    }
    if is_page && !must_save {
        return HeaderValue::from_static("inline");
    }
    content_disposition(media_type, Some(base_name(&object.key)), must_save)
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
            as_plain_text("Text/CSV; charset=utf-8").as_deref(),
            Some("text/plain; charset=utf-8")
        );
        assert_eq!(
            as_plain_text("text/markdown").as_deref(),
            Some("text/plain")
        );
        for kept in [
            "text/plain; charset=utf-8",
            "text/html",
            "text/calendar",
            "image/png",
            "application/json",
        ] {
            assert_eq!(as_plain_text(kept), None, "{kept}");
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
