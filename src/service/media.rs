//! Detects the media type (`Content-Type`, MIME type) of an upload.
//!
//! 1. A type that the client declares takes precedence. Otherwise the type is derived from the file
//!    name's extension.
//! 2. If the extension is missing, unknown or ambiguous (`.ts` can be TypeScript or video), and the
//!    content is entirely UTF-8 text, the type is `text/plain`. So a browser displays source code,
//!    whatever its language. No other type is detected from the content.
//! 3. The media type of UTF-8 text includes the charset, because browsers assume another encoding
//!    for text without a charset.

use std::borrow::Cow;

use gossip_cdn_protocol::model::version::MAX_TEXT;
use gossip_cdn_schema::headers::essence;
use mime_guess::Mime;

use crate::Error;

/// The type of any bytes.
pub const BYTES: &str = "application/octet-stream";
const CHARSET: &str = "; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";

/// Types of extensions for which `mime_guess` 2.0.5 has none, or one that browsers and firmware do
/// not recognise. Compared with the tables of Chromium (`mime_util.cc`), Firefox
/// (`nsExternalHelperAppService.cpp`) and WebKit (`MIMETypeRegistry.cpp`).
const TYPES: &[(&str, &[&str])] = &[
    ("application/efi", &["efi"]),
    ("application/vnd.apple.mpegurl", &["m3u8"]),
    ("application/x-rpm", &["rpm"]),
    ("application/xhtml+xml", &["xhtm"]),
    ("application/zstd", &["zst"]),
    ("audio/mp4", &["f4a", "m4a", "m4b", "m4p", "m4r"]),
    ("audio/mpeg", &["mpega"]),
    ("font/otf", &["otf"]),
    ("font/woff", &["woff"]),
    ("image/avif", &["avifs"]),
    ("image/jpeg", &["pjp", "pjpeg"]),
    ("image/x-icon", &["cur"]),
    ("model/obj", &["obj"]),
    ("text/html", &["ehtml", "shtm"]),
    ("text/javascript", &["cjs", "mjs"]),
    ("video/iso.segment", &["m4s"]),
    ("video/mp2t", &["m2t", "m2ts", "ts"]),
    ("video/mp4", &["f4v", "m4v"]),
    ("video/ogg", &["ogm"]),
];

/// Extensions of source code that also stand for another type: TypeScript (`.ts`) and `go.mod`
/// would count as videos.
const SOURCE_CODE: [&str; 24] = [
    "bat", "csh", "dart", "dot", "latex", "man", "mod", "org", "php", "pl", "pm", "pot", "pub",
    "scm", "sh", "sql", "srt", "t", "tcl", "tex", "texi", "tpl", "ts", "vhd",
];

/// The declared media type, or the one of the name's extension.
pub fn media_type(declared: Option<&str>, file_name: Option<&str>) -> Result<String, Error> {
    match declared {
        Some(text) if text.len() <= MAX_TEXT && text.parse::<Mime>().is_ok() => Ok(text.to_owned()),
        Some(_) => Err(bad_media_type()),
        None => Ok(file_name.map_or(BYTES, by_extension).to_owned()),
    }
}

fn extension(file_name: &str) -> String {
    file_name
        .rsplit_once('.')
        .map(|(_, extension)| extension.to_ascii_lowercase())
        .unwrap_or_default()
}

fn by_extension(file_name: &str) -> &'static str {
    let extension = extension(file_name);
    let known = TYPES
        .iter()
        .find(|(_, extensions)| extensions.contains(&extension.as_str()))
        .map(|(media_type, _)| *media_type);
    known
        .or_else(|| mime_guess::from_ext(&extension).first_raw())
        .unwrap_or(BYTES)
}

/// The error for a declared type that is not valid.
pub fn bad_media_type() -> Error {
    Error::Invalid(
        "bad-media-type",
        format!(
            "Content-Type must be a media type of at most {MAX_TEXT} bytes, such as image/png."
        ),
    )
}

/// Whether the name leaves open if the file is a text.
fn is_vague(file_name: Option<&str>) -> bool {
    file_name.is_none_or(|name| {
        by_extension(name) == BYTES || SOURCE_CODE.contains(&extension(name).as_str())
    })
}

/// Finds out the media type of a payload while it arrives.
#[derive(Debug)]
pub struct TypeDetector {
    /// The type if all bytes are text: UTF-8 without a zero byte.
    of_text: String,
    /// The type otherwise.
    other: String,
    /// The first bytes of a character whose end has not come yet.
    cut: Vec<u8>,
}

impl TypeDetector {
    /// For a new payload. Fails if the declared type is not valid.
    pub fn new(declared: Option<&str>, file_name: Option<&str>) -> Result<Self, Error> {
        let other = media_type(declared, file_name)?;
        let of_text = if declared.is_none() && is_vague(file_name) {
            TEXT.to_owned()
        } else {
            with_charset(&other)
        };
        Ok(Self {
            of_text,
            other,
            cut: Vec::new(),
        })
    }

    /// For a payload that keeps the name and type of the one that it replaces.
    pub fn kept(media_type: &str, file_name: Option<&str>) -> Self {
        let by_name = file_name.map_or(BYTES, by_extension);
        let text = media_type.strip_suffix(CHARSET);
        if is_vague(file_name) && (media_type == by_name || text == Some("text/plain")) {
            return Self {
                of_text: TEXT.to_owned(),
                other: by_name.to_owned(),
                cut: Vec::new(),
            };
        }
        Self {
            of_text: with_charset(media_type),
            other: text.unwrap_or(media_type).to_owned(),
            cut: Vec::new(),
        }
    }

    /// Checks the next bytes.
    pub fn read(&mut self, bytes: &[u8]) {
        if self.of_text == self.other {
            return;
        }
        let bytes = if self.cut.is_empty() {
            Cow::Borrowed(bytes)
        } else {
            Cow::Owned([&self.cut, bytes].concat())
        };
        match std::str::from_utf8(&bytes) {
            _ if bytes.contains(&0) => self.of_text.clone_from(&self.other),
            Ok(_) => self.cut.clear(),
            Err(error) if error.error_len().is_none() => {
                self.cut = bytes
                    .get(error.valid_up_to()..)
                    .unwrap_or_default()
                    .to_vec()
            }
            Err(_) => self.of_text.clone_from(&self.other),
        }
    }

    /// The media type of everything that was read.
    pub fn media_type(self) -> String {
        if self.cut.is_empty() {
            self.of_text
        } else {
            self.other
        }
    }
}

/// The type of a text that is UTF-8; other types as they are.
fn with_charset(media_type: &str) -> String {
    let is_text = essence(media_type).starts_with("text/")
        && !media_type.to_ascii_lowercase().contains("charset=");
    let charset = if is_text && media_type.len() + CHARSET.len() <= MAX_TEXT {
        CHARSET
    } else {
        ""
    };
    [media_type, charset].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_follows_the_name_only_where_none_is_declared() {
        let of = |declared, name| media_type(declared, name).ok();
        assert_eq!(of(None, Some("photo.JPG")).as_deref(), Some("image/jpeg"));
        assert_eq!(of(None, Some("song.M4A")).as_deref(), Some("audio/mp4"));
        assert_eq!(of(None, Some("no-extension")).as_deref(), Some(BYTES));
        assert_eq!(of(None, None).as_deref(), Some(BYTES));
        assert_eq!(
            of(Some("Text/HTML; charset=x"), Some("a.jpg")).as_deref(),
            Some("Text/HTML; charset=x"),
            "kept as given"
        );
        assert_eq!(of(Some("nonsense"), None), None);
        assert_eq!(of(Some(&format!("a/{}", "b".repeat(MAX_TEXT))), None), None);
    }

    fn detected(mut detector: TypeDetector, pieces: &[&[u8]]) -> String {
        pieces.iter().for_each(|piece| detector.read(piece));
        detector.media_type()
    }

    #[test]
    fn text_says_that_it_is_utf_8_however_it_is_cut() {
        let of = |media_type: &str, pieces: &[&[u8]]| {
            detected(
                TypeDetector::new(Some(media_type), None).ok().unwrap(),
                pieces,
            )
        };
        let text = "Grüße, 日本".as_bytes();
        for cut in 0..=text.len() {
            let (before, behind) = text.split_at(cut);
            assert_eq!(
                of("text/plain", &[before, behind]),
                "text/plain; charset=utf-8",
                "{cut}"
            );
        }
        let bytes: Vec<&[u8]> = text.chunks(1).collect();
        assert_eq!(of("Text/CSV", &bytes), "Text/CSV; charset=utf-8");
        assert_eq!(
            of("text/plain", &[b"Gr\xFC\xDFe"]),
            "text/plain",
            "another encoding"
        );
        assert_eq!(of("text/plain", &[b"Gr\xC3"]), "text/plain", "cut for good");
        assert_eq!(
            of("text/plain", &[b"\0Gr\xC3", b"\xBC"]),
            "text/plain",
            "a zero byte before a cut character"
        );
        assert_eq!(
            of("text/plain; Charset=latin1", &[b"a"]),
            "text/plain; Charset=latin1"
        );
        assert_eq!(of("image/svg+xml", &[b"a"]), "image/svg+xml");
        assert_eq!(of(BYTES, &[b"a"]), BYTES, "declared");
    }

    #[test]
    fn a_text_is_one_whatever_its_name() {
        let of = |name, bytes| detected(TypeDetector::new(None, name).ok().unwrap(), &[bytes]);
        for name in [
            None,
            Some("Makefile"),
            Some("main.go"),
            Some("index.ts"),
            Some("go.mod"),
            Some("run.sh"),
            Some("notes.ORG"),
        ] {
            assert_eq!(of(name, b"text"), TEXT, "{name:?}");
        }
        assert_eq!(of(Some("part.ts"), b"G\x40\x00\x10"), "video/mp2t");
        assert_eq!(
            of(Some("installer.sh"), b"#!/bin/sh\n\x7FELF\x02\x00"),
            "application/x-sh"
        );
        assert_eq!(of(None, b"\x7FELF\x02\x00"), BYTES);
        assert_eq!(
            of(Some("page.html"), b"<p>"),
            "text/html; charset=utf-8",
            "its name tells enough"
        );
        assert_eq!(of(Some("drawing.svg"), b"<svg>"), "image/svg+xml");
    }

    #[test]
    fn a_kept_type_follows_the_new_bytes() {
        let of = |before, name, bytes| detected(TypeDetector::kept(before, name), &[bytes]);
        assert_eq!(of(TEXT, Some("a.txt"), b"Gr\xFC\xDFe"), "text/plain");
        assert_eq!(of(TEXT, None, b"\x7FELF\x02\x00"), BYTES);
        assert_eq!(of("text/plain", Some("a.txt"), b"a"), TEXT);
        assert_eq!(of(BYTES, Some("Makefile"), b"all:"), TEXT);
        assert_eq!(of("application/x-sh", Some("run.sh"), b"echo"), TEXT);
        assert_eq!(
            of("image/png", None, b"a"),
            "image/png",
            "somebody declared it"
        );
    }
}
