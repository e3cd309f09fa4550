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

/// The media type of arbitrary bytes.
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

/// Returns the declared media type or, if there is none, the type of the file name's extension.
/// Fails if the declared type is not valid.
pub fn media_type(declared: Option<&str>, file_name: Option<&str>) -> Result<String, Error> {
    match declared {
        Some(text) if text.len() <= MAX_TEXT && text.parse::<Mime>().is_ok() => Ok(text.to_owned()),
        Some(_) => Err(bad_media_type()),
        None => Ok(file_name.map_or(BYTES, by_extension).to_owned()),
    }
}

/// Returns the extension of a file name in lowercase, or an empty string if it has none.
fn extension(file_name: &str) -> String {
    match file_name.rsplit_once('.') {
        Some((_, extension)) => extension.to_ascii_lowercase(),
        None => String::new(),
    }
}

/// Returns the media type of a file name's extension, or [`BYTES`] if the extension is unknown.
fn by_extension(file_name: &str) -> &'static str {
    let extension = extension(file_name);
    for (media_type, extensions) in TYPES {
        if extensions.contains(&extension.as_str()) {
            return media_type;
        }
    }
    mime_guess::from_ext(&extension)
        .first_raw()
        .unwrap_or(BYTES)
}

/// Returns the error for a declared type that is not valid.
pub fn bad_media_type() -> Error {
    Error::Invalid(
        "bad-media-type",
        format!(
            "Content-Type must be a media type of at most {MAX_TEXT} bytes, such as image/png."
        ),
    )
}

/// Returns whether the file name does not show whether the file is text: there is no name, or its
/// extension is unknown or also used for source code.
fn is_ambiguous(file_name: Option<&str>) -> bool {
    let Some(name) = file_name else {
        return true;
    };
    by_extension(name) == BYTES || SOURCE_CODE.contains(&extension(name).as_str())
}

/// Determines the media type of an upload while its bytes arrive, by checking whether they are
/// text.
#[derive(Debug)]
pub struct TypeDetector {
    /// The type if all bytes are text: UTF-8 without a zero byte.
    type_if_text: String,
    /// The type if they are not.
    type_if_binary: String,
    /// The first bytes of a UTF-8 character that continues in the next chunk.
    incomplete_char: Vec<u8>,
}

impl TypeDetector {
    /// Creates a detector for a new upload. Fails if the declared type is not valid.
    pub fn new(declared: Option<&str>, file_name: Option<&str>) -> Result<Self, Error> {
        let type_if_binary = media_type(declared, file_name)?;
        let type_if_text = if declared.is_none() && is_ambiguous(file_name) {
            TEXT.to_owned()
        } else {
            with_charset(&type_if_binary)
        };
        Ok(Self {
            type_if_text,
            type_if_binary,
            incomplete_char: Vec::new(),
        })
    }

    /// Creates a detector for an upload that replaces a file, and inherits its name and its media
    /// type.
    ///
    /// Whatever was detected from the old bytes is detected again from the new ones: the charset
    /// and, if the name is ambiguous, whether the file is text.
    pub fn kept(old_type: &str, file_name: Option<&str>) -> Self {
        let type_by_name = file_name.map_or(BYTES, by_extension);
        let was_detected =
            is_ambiguous(file_name) && (old_type == type_by_name || old_type == TEXT);
        if was_detected {
            return Self {
                type_if_text: TEXT.to_owned(),
                type_if_binary: type_by_name.to_owned(),
                incomplete_char: Vec::new(),
            };
        }
        let without_charset = old_type.strip_suffix(CHARSET).unwrap_or(old_type);
        Self {
            type_if_text: with_charset(old_type),
            type_if_binary: without_charset.to_owned(),
            incomplete_char: Vec::new(),
        }
    }

    /// Checks whether the next chunk of the upload is text.
    pub fn read(&mut self, chunk: &[u8]) {
        let is_decided = self.type_if_text == self.type_if_binary;
        if is_decided {
            return;
        }
        if chunk.contains(&0) {
            self.decide_binary();
            return;
        }

        let bytes = if self.incomplete_char.is_empty() {
            Cow::Borrowed(chunk)
        } else {
            Cow::Owned([&self.incomplete_char, chunk].concat())
        };
        match std::str::from_utf8(&bytes) {
            Ok(_) => self.incomplete_char.clear(),
            // An error without a length means that the bytes end in the middle of a character.
            Err(error) if error.error_len().is_none() => {
                let (_valid, rest) = bytes.split_at(error.valid_up_to());
                self.incomplete_char = rest.to_vec();
            }
            Err(_) => self.decide_binary(),
        }
    }

    /// Makes the result the type for binary content, whatever bytes follow.
    fn decide_binary(&mut self) {
        self.type_if_text.clone_from(&self.type_if_binary);
    }

    /// Returns the media type of the whole upload. Bytes that end in the middle of a character are
    /// not text.
    pub fn media_type(self) -> String {
        if self.incomplete_char.is_empty() {
            self.type_if_text
        } else {
            self.type_if_binary
        }
    }
}

/// Appends `; charset=utf-8` to a `text/*` type that has no charset, unless the result would be too
/// long. Returns other types unchanged.
fn with_charset(media_type: &str) -> String {
    let is_text = essence(media_type).starts_with("text/");
    let fits = media_type.len() + CHARSET.len() <= MAX_TEXT;
    if is_text && fits && !media_type.to_ascii_lowercase().contains("charset=") {
        [media_type, CHARSET].concat()
    } else {
        media_type.to_owned()
    }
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
