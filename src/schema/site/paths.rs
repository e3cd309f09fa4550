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
    /// What every path that matches ends with.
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
    /// Parses a pattern. Any text is valid.
    pub fn new(text: &str) -> Self {
        let decoded = decode(text);
        let segments = decoded.split('/').map(|segment| {
            let is_placeholder = segment.starts_with(':') && segment != ":";
            if is_placeholder { "*" } else { segment }
        });
        let pattern = join_segments(segments);

        let before_first_star = pattern.split('*').next().unwrap_or_default();
        let after_last_star = pattern.rsplit('*').next().unwrap_or_default();
        Self {
            // Without its slash, the start of `/admin/*` also admits `/admin`.
            start: before_first_star.trim_end_matches('/').to_owned(),
            end: after_last_star.to_owned(),
            pattern,
        }
    }

    /// Returns the pattern up to its first `*`, without leading slashes. The [folded](folded_key)
    /// key of each file that the pattern matches begins with this text. The exception is a file
    /// with the name of the pattern's folder, such as `admin` for `/admin/*`.
    pub fn key_prefix(&self) -> &str {
        let before_star = self.pattern.split('*').next().unwrap_or_default();
        before_star.trim_start_matches('/')
    }

    /// Returns whether the pattern matches the usual reading of `path`.
    pub fn matches(&self, path: &Spellings) -> bool {
        self.matches_text(&path.plain)
    }

    /// Returns whether the pattern matches any way in which a server may read `path`.
    pub fn may_match(&self, path: &Spellings) -> bool {
        self.matches_text(&path.plain) || path.loose.iter().any(|loose| self.matches_text(loose))
    }

    /// Returns whether the pattern matches one spelling of a path.
    fn matches_text(&self, path: &str) -> bool {
        // The fixed start and end of the pattern rule out most paths cheaply.
        if !path.starts_with(&self.start) || !path.ends_with(&self.end) {
            return false;
        }
        if matches_wildcards(&self.pattern, path) {
            return true;
        }
        // `/admin/*` also matches `/admin`.
        self.pattern
            .strip_suffix("/*")
            .is_some_and(|folder| matches_wildcards(folder, path))
    }
}

impl Spellings {
    /// Returns the spellings of a path as it was sent, without its query. Returns `None` if the
    /// path is unsafe: it lacks its first slash, some server may read a segment as `..`, or it is
    /// encoded too often.
    ///
    /// A spelling is a way in which some server may read the path. `plain` is the usual reading,
    /// and `loose` has those of lenient servers.
    pub fn of_request(path: &str) -> Option<Self> {
        let decoded_once = decode(path);
        let fully_decoded = decode_repeatedly(&decoded_once);
        let is_still_encoded =
            fully_decoded.contains('%') && decode(&fully_decoded) != fully_decoded;
        if !path.starts_with('/') || leads_up(&fully_decoded) || is_still_encoded {
            return None;
        }

        let mut loose = vec![normalize_loosely(&fully_decoded)];
        if fully_decoded.contains(';') {
            // A server may remove a parameter before a slash in it is decoded.
            for spelling in [path, decoded_once.as_str()] {
                let stripped = join_segments(spelling.split('/').map(without_parameters));
                let decoded = decode_repeatedly(&fold_case(&stripped));
                loose.push(normalize_loosely(&decoded));
            }
        }
        if fully_decoded.contains(char::is_control) {
            // A server may also leave such characters out, instead of ending a segment at them.
            let printable = fully_decoded.replace(char::is_control, "");
            if leads_up(&printable) {
                return None;
            }
            loose.push(normalize_loosely(&printable));
        }
        let scripts: Vec<String> = loose
            .iter()
            .filter_map(|path| script_in(path))
            .map(str::to_owned)
            .collect();
        loose.extend(scripts);

        Some(Self {
            plain: join_segments(decoded_once.split('/')),
            loose,
        })
    }

    /// Returns the spellings of all URL paths that lead to a file of a release. For example,
    /// `a/index.html` is also served as `a/index` and as `a/`.
    pub fn of_file(file: &str) -> Vec<Self> {
        let mut spellings = vec![Self::of_decoded(file)];
        if let Some(without_extension) = file.strip_suffix(".html") {
            spellings.push(Self::of_decoded(without_extension));
        }
        if let Some(folder) = file.strip_suffix("index.html")
            && is_folder(folder)
        {
            spellings.push(Self::of_decoded(folder));
        }
        spellings
    }

    /// Returns the spellings of a path that has no percent-encoding.
    fn of_decoded(path: &str) -> Self {
        let lowercase = fold_case(path);
        Self {
            plain: join_segments(lowercase.split('/')),
            loose: vec![normalize_loosely(&lowercase)],
        }
    }
}

/// Returns a key, or the prefix of one, in the form in which patterns compare it: in lowercase, and
/// without empty segments and `.`. It keeps a final slash, but never begins with one.
pub fn folded_key(key: &str) -> String {
    let mut folded = join_segments(fold_case(key).split('/'));
    if key.ends_with('/') {
        folded.push('/');
    }
    folded.trim_start_matches('/').to_owned()
}

/// Returns whether some server may read a segment of a decoded path as `..`.
fn leads_up(path: &str) -> bool {
    let mut segments = path.split(['/', '\\']);
    segments.any(|segment| without_parameters(segment).trim() == "..")
}

/// Returns the path of the script that a server would run for `path`, such as `/a.php` for
/// `/a.php/b`. Returns `None` unless the path goes on after the name of a script.
fn script_in(path: &str) -> Option<&str> {
    // Each ending, such as `.php/`, includes the slash after the script's name.
    let slashes_after_scripts = SCRIPTS.iter().filter_map(|ending| {
        let start = path.find(ending)?;
        Some(start + ending.len() - 1)
    });
    path.get(..slashes_after_scripts.min()?)
}

/// Removes one layer of percent-encoding, and converts the result to lowercase.
fn decode(text: &str) -> String {
    fold_case(&percent_decode_str(text).decode_utf8_lossy())
}

/// Removes up to [`MAX_DECODINGS`] layers of percent-encoding.
fn decode_repeatedly(text: &str) -> String {
    let mut decoded = text.to_owned();
    for _ in 0..MAX_DECODINGS {
        if !decoded.contains('%') {
            break;
        }
        decoded = decode(&decoded);
    }
    decoded
}

/// Converts text to lowercase for comparisons. The Greek sigma gets one form, although its
/// lowercase depends on its place in a word.
fn fold_case(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.to_lowercase().replace('ς', "σ")
    }
}

/// Cuts a segment at the first character at which some server ends it. Java's servers end a segment
/// at `;`, and others at a control character, or at a `?` or `#` that was decoded too early.
fn without_parameters(segment: &str) -> &str {
    let ends_segment = |letter: char| matches!(letter, ';' | '?' | '#') || letter.is_control();
    segment.split(ends_segment).next().unwrap_or_default()
}

/// Normalizes a path as the most lenient server would. Backslashes count as slashes, and each
/// segment loses its parameters, its leading whitespace, and the dots and spaces at its end, which
/// Windows ignores.
fn normalize_loosely(path: &str) -> String {
    let segments = path.split(['/', '\\']).map(|segment| {
        without_parameters(segment)
            .trim_start()
            .trim_end_matches(['.', ' '])
    });
    join_segments(segments)
}

/// Joins segments into a path, with a slash before each. Empty segments and `.` are left out.
fn join_segments<'a>(segments: impl Iterator<Item = &'a str>) -> String {
    let mut path = String::new();
    for segment in segments {
        if !segment.is_empty() && segment != "." {
            path.push('/');
            path.push_str(segment);
        }
    }
    path
}

/// Returns whether `pattern`, in which each `*` stands for any text, matches all of `text`.
pub fn matches_wildcards(pattern: &str, text: &str) -> bool {
    let Some((prefix, after_first_star)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, suffix) = after_first_star
        .rsplit_once('*')
        .unwrap_or(("", after_first_star));
    let Some(after_prefix) = text.strip_prefix(prefix) else {
        return false;
    };
    let Some(mut unmatched) = after_prefix.strip_suffix(suffix) else {
        return false;
    };

    // The texts between the stars must occur in order. Taking the first occurrence of each leaves
    // the most room for the others.
    for literal in middle.split('*') {
        let Some((_, after_literal)) = unmatched.split_once(literal) else {
            return false;
        };
        unmatched = after_literal;
    }
    true
}

/// Returns whether `path`, which may have a query, has the extension of a static file.
pub fn is_static(path: &str) -> bool {
    let without_query = path.split('?').next().unwrap_or_default();
    let Some((_, extension)) = without_query.rsplit_once('.') else {
        return false;
    };
    STATIC
        .iter()
        .any(|known| known.eq_ignore_ascii_case(extension))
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
            "/ad%07min/x",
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
            "/.%07./",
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
