//! The format of a site with releases, which `gossip-cdn publish` writes and a node reads (proposal
//! 0050).
//!
//! ```text
//! -/head               a SiteHead: the releases
//! -/files/UPLOAD.json  the Index of a release
//! -/files/UPLOAD/PATH  a file. UPLOAD is a random name of the attempt that has sent it
//! -/previews/...       the same for the previews, so that a key can be limited to them
//! ```
//!
//! Only a head is ever overwritten, and only by compare-and-swap.

pub mod admin;
pub mod checks;
pub mod dns;
pub mod forwarding;
pub mod headers;
pub mod misses;
pub mod paths;
mod pattern;
pub mod redirects;
pub mod requests;
pub mod traffic;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_model::bucket::site::{OriginSettings, RELEASE_PREFIX};
use gossip_cdn_model::{ContentHash, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::headers::HeaderRules;
use self::paths::{Glob, Spellings, is_static};
pub use self::pattern::{VisitorRequest, split_url};
use self::redirects::Redirects;

/// The names of the files with a site's rules.
pub const RULE_FILES: [&str; 2] = ["_redirects", "_headers"];
/// The largest head or index, in bytes. About 100,000 files fit.
pub const MAX_INDEX: u64 = 16 << 20;
/// The most rules in one file.
const MAX_RULES: usize = 20_000;
/// The most previews of a site.
pub const MAX_PREVIEWS: usize = 200;
/// How many earlier releases are kept.
const KEPT_RELEASES: usize = 10;
/// The most files that an index carries along.
const MAX_CARRIED: usize = 30_000;
/// A day in milliseconds.
const DAY: u64 = 86_400_000;
/// For how many milliseconds a file is carried along after its release has ended.
const CARRIED_FOR: u64 = 7 * DAY;
/// For how many milliseconds a preview is served.
const PREVIEW_LIFETIME: u64 = 30 * DAY;

/// The releases or the previews of a site. Each series has a head and files of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Series {
    /// The live release, and the earlier ones.
    Releases,
    /// The previews.
    Previews,
}

/// The releases and the previews that a site has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteHead {
    /// The number of the last change, so that no two heads have the same entity tag.
    pub serial: u64,
    /// The live release, and then the earlier ones.
    pub releases: Vec<Release>,
    /// The previews, by their names.
    pub previews: BTreeMap<String, Release>,
}

/// One state of a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The serial of the head that introduced it.
    pub number: u64,
    /// The id of the publishing attempt that uploaded its index.
    pub upload: Uuid,
    /// When it was published, by the publisher's clock.
    pub created: WallTime,
    /// The number of its files.
    pub files: usize,
    /// Their size in bytes.
    pub bytes: u64,
    /// The release whose files it has, if it is a rollback.
    pub rollback_of: Option<u64>,
    /// The passwords in its rules. They are in the head, so that they apply before a node has the
    /// release.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub passwords: Vec<Password>,
    /// What its publisher has said about it, such as its commit. Visitors do not see this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// A rule that requires a login for some paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password {
    /// The text of a [`Glob`].
    pub path: String,
    /// The logins of which a visitor needs one, as `USER:HASH`.
    pub logins: Vec<String>,
}

/// An error or a warning about a line of a rule file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remark {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong, and what to do.
    pub why: String,
    /// Whether the file must be refused. Otherwise the line can be left out without harm.
    pub is_error: bool,
}

/// The files and the rules of a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// Its files, by their paths without the first slash.
    pub files: BTreeMap<String, File>,
    /// The files of earlier releases that open tabs may still ask for, each with the time until
    /// which it is kept.
    pub carried: BTreeMap<String, (File, WallTime)>,
    /// The texts of the [`RULE_FILES`].
    pub rules: [String; 2],
}

/// A file of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// The id of the publishing attempt that uploaded it.
    pub upload: Uuid,
    /// BLAKE3 of its bytes.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
}

/// The rules of a site.
#[derive(Debug, Default)]
pub struct Rules {
    /// Those in `_redirects`.
    pub redirects: Redirects,
    /// Those in `_headers`.
    pub headers: HeaderRules,
}

impl Series {
    /// Returns the series of a preview if one is named, and otherwise that of the live release.
    pub fn of(preview: Option<&str>) -> Self {
        if preview.is_some() {
            Self::Previews
        } else {
            Self::Releases
        }
    }

    /// Returns the prefix of all keys of the series.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Releases => RELEASE_PREFIX,
            Self::Previews => "-/previews/",
        }
    }

    /// Returns the prefixes of the paths at `origin` to which the proxy rules of the series may
    /// lead.
    pub fn proxy_paths(self, origin: &OriginSettings) -> &[String] {
        match self {
            Self::Releases => &origin.proxy_paths,
            Self::Previews => &origin.preview_proxy_paths,
        }
    }

    /// Returns the key of the series' head.
    pub fn head(self) -> String {
        format!("{}head", self.prefix())
    }

    /// Returns the prefix of the keys of the series' indexes and files.
    pub fn files(self) -> String {
        format!("{}files/", self.prefix())
    }
}

impl Remark {
    /// Creates a remark about a line that must be corrected.
    pub fn error(line: usize, why: String) -> Self {
        Self {
            line,
            why,
            is_error: true,
        }
    }

    /// Creates a remark about a line that is left out, or may not do what its author expects.
    pub fn warning(line: usize, why: String) -> Self {
        Self {
            line,
            why,
            is_error: false,
        }
    }
}

impl Rules {
    /// Parses the texts of the [`RULE_FILES`]. Fails with the first error, which starts with the
    /// file and the line, as in `_headers:3:`.
    pub fn parse(texts: &[String; 2]) -> Result<Self, String> {
        let [redirects_file, headers_file] = RULE_FILES;
        let [redirects_text, headers_text] = texts;

        let mut remarks = Vec::new();
        let redirects = Redirects::parse(redirects_text, &mut remarks);
        fail_on_error(redirects_file, &remarks)?;

        let mut remarks = Vec::new();
        let headers = HeaderRules::parse(headers_text, &mut remarks);
        fail_on_error(headers_file, &remarks)?;
        Ok(Self { redirects, headers })
    }
}

/// Fails with the first error among the `remarks` about `file`, if there is one.
fn fail_on_error(file: &str, remarks: &[Remark]) -> Result<(), String> {
    match remarks.iter().find(|remark| remark.is_error) {
        Some(Remark { line, why, .. }) => Err(format!("{file}:{line}: {why}")),
        None => Ok(()),
    }
}

/// Returns the trimmed lines of a rule file with their numbers, except for empty lines and
/// comments.
fn rule_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    const BYTE_ORDER_MARK: char = '\u{feff}';
    let numbered_lines = (1..).zip(text.trim_start_matches(BYTE_ORDER_MARK).lines());
    // A lone carriage return ends a line too, or a comment would hide the rules after it.
    numbered_lines
        .flat_map(|(number, line)| line.split('\r').map(move |line| (number, line.trim())))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Returns whether `path` is that of an HTML page. Pages refer to other files, so they are uploaded
/// last.
pub fn is_page(path: &str) -> bool {
    let Some((_, extension)) = path.rsplit_once('.') else {
        return false;
    };
    extension.eq_ignore_ascii_case("html") || extension.eq_ignore_ascii_case("htm")
}

/// Returns whether `text` is a valid name for a preview, which becomes a label of a host name.
pub fn is_preview_name(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Returns whether a page that is already open in a browser may still request the file at `path`.
/// Next.js keeps the data of its pages in text files below `_next/`.
fn is_needed_by_open_tabs(path: &str) -> bool {
    is_static(path) || path.ends_with(".json") || path.starts_with("_next/")
}

/// Returns whether any URL path that leads to `file` may match one of the `protected` patterns.
fn is_protected(file: &str, protected: &[Glob]) -> bool {
    Spellings::of_file(file)
        .iter()
        .any(|path| protected.iter().any(|glob| glob.may_match(path)))
}

impl SiteHead {
    /// Returns the preview with the name `preview` unless it has expired, or the live release if no
    /// preview is named.
    pub fn shown(&self, preview: Option<&str>, now: WallTime) -> Option<&Release> {
        let Some(name) = preview else {
            return self.releases.first();
        };
        self.previews
            .get(name)
            .filter(|release| !release.is_expired_preview(now))
    }

    /// Returns all releases and previews.
    pub fn all(&self) -> impl Iterator<Item = &Release> {
        self.releases.iter().chain(self.previews.values())
    }

    /// Returns the release that a rollback goes to: the one that was live before the live files
    /// were first published.
    pub fn previous(&self) -> Option<&Release> {
        let live_number = self.releases.first()?.original();
        // The releases are sorted newest first.
        self.releases
            .iter()
            .find(|release| release.number < live_number)
    }

    /// Returns the passwords that must protect the files of an earlier release when they are served
    /// again: the passwords of the live release, and of each other release for which `is_later`
    /// returns true. If several of these releases protect a path, only the newest one's passwords
    /// count.
    pub fn passwords_since(&self, is_later: impl Fn(&Release) -> bool) -> Vec<Password> {
        let mut passwords = Vec::new();
        let mut paths_of_newer_releases = BTreeSet::new();
        for (position, release) in self.releases.iter().enumerate() {
            let is_live = position == 0;
            if !is_live && !is_later(release) {
                continue;
            }
            for password in &release.passwords {
                if !paths_of_newer_releases.contains(&password.path) {
                    passwords.push(password.clone());
                }
            }
            paths_of_newer_releases.extend(release.passwords.iter().map(|password| &password.path));
        }
        passwords
    }

    /// Returns the head that follows this one when `release` is published, as the named preview or
    /// else as the live release. Expired previews and the oldest releases are dropped.
    ///
    /// The number of `release` becomes the serial of the new head.
    pub fn with(&self, release: Release, preview: Option<&str>) -> Self {
        let mut head = Self {
            serial: release.number,
            ..self.clone()
        };
        head.previews
            .retain(|_, old| !old.is_expired_preview(release.created));
        if let Some(name) = preview {
            head.previews.insert(name.to_owned(), release);
        } else {
            head.releases.insert(0, release);
        }
        head.releases.truncate(1 + KEPT_RELEASES);
        head
    }
}

impl Release {
    /// Returns the key of the release's index.
    pub fn index_key(&self, series: Series) -> String {
        format!("{}{}.json", series.files(), self.upload)
    }

    /// Returns the number of the release that first published these files. It differs from `number`
    /// for a rollback.
    pub fn original(&self) -> u64 {
        self.rollback_of.unwrap_or(self.number)
    }

    fn is_expired_preview(&self, now: WallTime) -> bool {
        self.created.0.saturating_add(PREVIEW_LIFETIME) < now.0
    }
}

impl File {
    /// Returns the key of the file's object. It is always below [`Series::files`], whatever the
    /// index says.
    pub fn key(&self, series: Series, path: &str) -> String {
        format!("{}{}/{path}", series.files(), self.upload)
    }
}

impl Index {
    /// Returns the file at `path`, whether it belongs to this release or is kept from an earlier
    /// one for pages that are still open in browsers.
    pub fn find(&self, path: &str) -> Option<&File> {
        if let Some(file) = self.files.get(path) {
            return Some(file);
        }
        let (file, _until) = self.carried.get(path)?;
        Some(file)
    }

    /// Returns whether `path` is a file of an earlier release that is still served at `now`.
    pub fn carries(&self, path: &str, now: WallTime) -> bool {
        self.carried
            .get(path)
            .is_some_and(|(_, until)| *until > now)
    }

    /// Returns the object keys of all files of the release, including those that it keeps from
    /// earlier releases for pages that are still open in browsers.
    pub fn keys(&self, series: Series) -> impl Iterator<Item = String> {
        let carried = self.carried.iter().map(|(path, (file, _))| (path, file));
        self.files
            .iter()
            .chain(carried)
            .map(move |(path, file)| file.key(series, path))
    }

    /// Fills [`Self::carried`] with the files of the `previous` release, and of its recent
    /// predecessors, that pages in open browser tabs may still request.
    ///
    /// A file is left out if this release has its path, or if one of the `passwords` has protected
    /// it.
    pub fn carry_from(&mut self, previous: &Self, passwords: &[Password], now: WallTime) {
        let mut candidates = Vec::new();
        for (path, file) in &previous.files {
            if is_needed_by_open_tabs(path) {
                candidates.push((path, *file, WallTime(now.0 + CARRIED_FOR)));
            }
        }
        for (path, (file, until)) in &previous.carried {
            candidates.push((path, *file, *until));
        }

        let protected: Vec<Glob> = passwords
            .iter()
            .map(|password| Glob::new(&password.path))
            .collect();
        candidates.retain(|(path, _, until)| {
            *until > now && !self.files.contains_key(*path) && !is_protected(path, &protected)
        });

        // If there are too many files, those that expire last are kept.
        candidates.sort_by_key(|(_, _, until)| Reverse(*until));
        candidates.truncate(MAX_CARRIED);
        self.carried = candidates
            .into_iter()
            .map(|(path, file, until)| (path.clone(), (file, until)))
            .collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(paths: &[&str]) -> Index {
        let file = File {
            upload: Uuid::nil(),
            hash: ContentHash([0; 32]),
            size: 0,
        };
        Index {
            files: paths
                .iter()
                .map(|path| ((*path).to_owned(), file))
                .collect(),
            ..Index::default()
        }
    }

    fn next(
        head: &SiteHead,
        rollback_of: Option<u64>,
        preview: Option<&str>,
        day: u64,
    ) -> SiteHead {
        head.with(
            Release {
                number: head.serial + 1,
                upload: Uuid::nil(),
                created: WallTime(day * DAY),
                files: 0,
                bytes: 0,
                rollback_of,
                passwords: Vec::new(),
                message: None,
            },
            preview,
        )
    }

    #[test]
    fn files_are_carried_along_for_a_week_except_pages_documents_and_protected_files() {
        let mut live = index(&[
            "a.js",
            "old.HTML",
            "kept.css",
            "robots.txt",
            "prices.pdf",
            "team/a.js",
        ]);
        for (day, file, carried) in [
            (100, "b.js", vec!["a.js"]),
            (106, "c.js", vec!["a.js", "b.js"]),
            (108, "b.js", vec!["c.js"]),
        ] {
            let before = std::mem::replace(&mut live, index(&[file, "kept.css"]));
            live.carry_from(
                &before,
                &[Password {
                    path: "/team/*".into(),
                    logins: Vec::new(),
                }],
                WallTime(day * DAY),
            );
            assert_eq!(live.carried.keys().collect::<Vec<_>>(), carried);
        }
        assert_eq!(
            [114, 115].map(|day| live.carries("c.js", WallTime(day * DAY))),
            [true, false]
        );
    }

    #[test]
    fn each_rollback_goes_further_back_and_old_releases_and_previews_end() {
        let mut head = (0..3).fold(SiteHead::default(), |head, _| next(&head, None, None, 0));
        for expected in [Some(2), Some(1), None] {
            assert_eq!(head.previous().map(Release::original), expected);
            head = next(&head, expected, None, 0);
        }
        let fixed = [None, None, Some(1), None]
            .into_iter()
            .fold(SiteHead::default(), |head, of| next(&head, of, None, 0));
        assert_eq!(
            fixed.previous().map(Release::original),
            Some(1),
            "a release that was rolled back does not return"
        );
        head = next(&head, None, Some("pr-7"), 0);
        assert_eq!(
            [30, 31].map(|day| head.shown(Some("pr-7"), WallTime(day * DAY)).is_some()),
            [true, false]
        );
        head = (0..20).fold(head, |head, _| next(&head, None, None, 31));
        assert_eq!((head.all().count(), head.releases[0].number), (11, 27));
    }
}
