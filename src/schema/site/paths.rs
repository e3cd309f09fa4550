//! The patterns of a site's own rules, and the spellings of a path that they are compared with.
//!
//! Servers read one path in different ways. So a pattern ignores case, percent-encoding and
//! repeated slashes, and a rule that restricts access also matches whatever else some server may
//! take the path for.

use percent_encoding::percent_decode_str;

use crate::keys::is_folder;

/// How often a path is decoded. A chain of servers may do that once each.
const MAX_DECODINGS: usize = 4;

/// The extensions of scripts, styles, fonts, pictures, audio and video. Documents and archives
/// count as pages.
const STATIC: &[&str] = &[
    "aac", "apng", "avif", "bmp", "css", "eot", "flac", "gif", "ico", "jpeg", "jpg", "js", "jxl",
    "m4a", "m4s", "m4v", "mjs", "mkv", "mov", "mp3", "mp4", "oga", "ogg", "ogv", "opus", "otf",
    "png", "svg", "ttf", "wasm", "wav", "webm", "webp", "woff", "woff2",
];

/// The extensions of programs that servers run even if the path goes on after their name
/// (`PATH_INFO` in RFC 3875).
const SCRIPTS: [&str; 6] = [".aspx/", ".cgi/", ".jsp/", ".php/", ".pl/", ".py/"];

/// A pattern of paths. `*` and a segment such as `:name` match any text, and `/admin/*` also
/// matches `/admin`.
#[derive(Debug, Clone)]
pub struct Glob {
    pattern: String,
    /// What every path that matches begins with. With `end`, it rules out most paths at little
    /// cost.
    start: String,
    end: String,
}

/// The ways in which servers may read a path. Each is in lowercase, and has no slash at its end.
#[derive(Debug)]
pub struct Spellings {
    /// Decoded once, without empty segments and `.`.
    plain: String,
    /// Decoded completely, with backslashes as slashes, and without what some server ignores. There
    /// are several if the order of these steps matters.
    loose: Vec<String>,
}

impl Glob {
    /// Any text is a pattern.
    pub fn new(text: &str) -> Self {
        let decoded = decode(text);
        let is_placeholder = |segment: &str| {
            segment
                .strip_prefix(':')
                .is_some_and(|name| !name.is_empty())
        };
        let pattern = join(decoded.split('/').map(|segment| {
            if is_placeholder(segment) {
                "*"
            } else {
                segment
            }
        }));
        let start = pattern
            .split('*')
            .next()
            .unwrap_or_default()
            .trim_end_matches('/')
            .to_owned();
        let end = pattern.rsplit('*').next().unwrap_or_default().to_owned();
        Self {
            pattern,
            start,
            end,
        }
    }

    /// Whether it matches the usual reading of a path.
    pub fn matches(&self, path: &Spellings) -> bool {
        self.matches_text(&path.plain)
    }

    /// Whether it matches any reading of a path.
    pub fn may_match(&self, path: &Spellings) -> bool {
        self.matches_text(&path.plain) || path.loose.iter().any(|loose| self.matches_text(loose))
    }

    fn matches_text(&self, path: &str) -> bool {
        let is_its_folder = || {
            self.pattern
                .strip_suffix("/*")
                .is_some_and(|folder| matches_wildcards(folder, path))
        };
        path.starts_with(&self.start)
            && path.ends_with(&self.end)
            && (matches_wildcards(&self.pattern, path) || is_its_folder())
    }
}

impl Spellings {
    /// The spellings of a path as it was sent, without its query. `None` if some server may read a
    /// segment as `..`, or if it is encoded too often.
    pub fn of_request(path: &str) -> Option<Self> {
        let plain = decode(path);
        let full = decode_completely(&plain);
        let leads_up = full
            .split(['/', '\\'])
            .any(|segment| without_parameters(segment).trim() == "..");
        if !path.starts_with('/') || leads_up || full.contains('%') && decode(&full) != full {
            return None;
        }
        let mut loose = vec![loosely(&full)];
        if full.contains(';') {
            // A parameter may be removed before a slash in it is decoded.
            let early = |text: &str| {
                loosely(&decode_completely(&fold(&join(
                    text.split('/').map(without_parameters),
                ))))
            };
            loose.extend([path, &plain].map(early));
        }
        let script = |path: &String| {
            SCRIPTS
                .iter()
                .filter_map(|end| path.get(..path.find(end)? + end.len() - 1))
                .min()
                .map(str::to_owned)
        };
        loose.extend(Vec::from_iter(loose.iter().filter_map(script)));
        Some(Self {
            plain: join(plain.split('/')),
            loose,
        })
    }

    /// The spellings of all paths that lead to a file of a release.
    pub fn of_file(file: &str) -> Vec<Self> {
        let folder = file
            .strip_suffix("index.html")
            .filter(|folder| is_folder(folder));
        let names = [Some(file), file.strip_suffix(".html"), folder]
            .into_iter()
            .flatten()
            .map(fold);
        names
            .map(|name| Self {
                plain: join(name.split('/')),
                loose: vec![loosely(&name)],
            })
            .collect()
    }
}

fn decode(text: &str) -> String {
    fold(&percent_decode_str(text).decode_utf8_lossy())
}

fn decode_completely(text: &str) -> String {
    (0..MAX_DECODINGS).fold(text.to_owned(), |text, _| {
        if text.contains('%') {
            decode(&text)
        } else {
            text
        }
    })
}

/// Lowercase, in which a letter does not depend on its place in a word.
fn fold(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.to_lowercase().replace('ς', "σ")
    }
}

/// Java's servers end a segment at `;`, and others at a control character, or at a `?` or `#` that
/// was decoded too early.
fn without_parameters(segment: &str) -> &str {
    segment
        .split(|letter: char| matches!(letter, ';' | '?' | '#') || letter.is_control())
        .next()
        .unwrap_or_default()
}

/// Windows ignores dots and spaces at the end of a name.
fn loosely(path: &str) -> String {
    join(path.split(['/', '\\']).map(|segment| {
        without_parameters(segment)
            .trim_start()
            .trim_end_matches(['.', ' '])
    }))
}

fn join<'a>(segments: impl Iterator<Item = &'a str>) -> String {
    segments
        .filter(|segment| !["", "."].contains(segment))
        .flat_map(|segment| ["/", segment])
        .collect()
}

/// Whether a pattern, in which each `*` stands for any text, matches all of a text.
pub fn matches_wildcards(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = text
        .strip_prefix(start)
        .and_then(|text| text.strip_suffix(end));
    inner
        .and_then(|inner| {
            middle
                .split('*')
                .try_fold(inner, |inner, part| Some(inner.split_once(part)?.1))
        })
        .is_some()
}

/// Whether a path, which may have a query, is that of a static file, by its extension.
pub fn is_static(path: &str) -> bool {
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    path.rsplit_once('.').is_some_and(|(_, extension)| {
        STATIC
            .iter()
            .any(|known| known.eq_ignore_ascii_case(extension))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_match(pattern: &str, path: &str) -> bool {
        Glob::new(pattern).may_match(&Spellings::of_request(path).unwrap())
    }

    #[test]
    fn a_restriction_matches_every_spelling_of_its_path() {
        for path in [
            "/admin",
            "/ADMIN/x",
            "//admin//x",
            "/./admin/",
            "/%61dmin/x",
            "/%2561dmin",
            "/admin;a=b/x",
            "/admin%5cx",
            "/admin./x",
        ] {
            assert!(may_match("/admin/*", path), "{path}");
        }
        for (pattern, path, is_matched) in [
            ("/admin/*", "/administrator", false),
            ("/admin/*", "/a/admin", false),
            ("/*", "/", true),
            ("/", "/", true),
            ("/", "/a", false),
            ("/*.pdf", "/a/b;c.pdf", true),
            ("/*.pdf", "/a.pdf;c", true),
            ("/a/*/b*c", "/a/1/2/bc", true),
            ("/a*a", "/a", false),
            ("/:lang/team/*", "/de/team", true),
            ("/:_lang/team/*", "/de/team", true),
            ("/ΟΔΟΣ*", "/ΟΔΟΣΑ", true),
            ("/a/b/*", "/a;%2Fx/b/c", true),
            ("/a/b/*", "/a;\\x/b/c", true),
            ("/login.php", "/login.php/more", true),
            ("/Über", "/%C3%BCber/", true),
        ] {
            assert_eq!(may_match(pattern, path), is_matched, "{pattern} {path}");
        }
        assert!(!Glob::new("/admin/*").matches(&Spellings::of_request("/admin;a/x").unwrap()));
    }

    #[test]
    fn a_path_that_may_lead_upwards_has_no_spelling() {
        for path in [
            "*",
            "/a/../b",
            "/a/%2E%2e",
            "/a%2f..",
            "/a%5c..",
            "/..;/",
            "/%252e%252e/a",
            "/%252525252561",
        ] {
            assert!(Spellings::of_request(path).is_none(), "{path}");
        }
        assert!(
            ["/", "/a..b/.../.", "/@scope%2fname", "/100%", "/50%25"]
                .iter()
                .all(|path| Spellings::of_request(path).is_some())
        );
    }

    #[test]
    fn a_file_has_the_spellings_of_all_its_paths() {
        for (pattern, file) in [
            ("/team", "team.html"),
            ("/team/", "team/index.html"),
            ("/team.html", "Team.html"),
            ("/", "index.html"),
        ] {
            assert!(
                Spellings::of_file(file)
                    .iter()
                    .any(|name| Glob::new(pattern).may_match(name)),
                "{pattern} {file}"
            );
        }
    }
}
