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
pub mod dns;
pub mod forwarding;
pub mod headers;
pub mod misses;
pub mod paths;
mod pattern;
pub mod redirects;
pub mod requests;
pub mod traffic;

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_model::bucket::site::{OriginSettings, RELEASE_PREFIX};
use gossip_cdn_model::{ContentHash, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::headers::HeaderRules;
use self::paths::{Glob, Spellings, is_static};
pub use self::pattern::{Asked, split_url};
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

/// What a site shows, and what it can go back to.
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
    /// The attempt that has sent its index.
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

/// Asks for a login under some paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password {
    /// The text of a [`Glob`].
    pub path: String,
    /// The logins of which a visitor needs one, as `USER:HASH`.
    pub logins: Vec<String>,
}

/// What a parser has to say about a line of a rule file.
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
    /// The attempt that has sent it.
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
    /// The series of the live release, or of a preview.
    pub fn of(preview: Option<&str>) -> Self {
        if preview.is_some() {
            Self::Previews
        } else {
            Self::Releases
        }
    }

    /// The prefix of all its keys.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Releases => RELEASE_PREFIX,
            Self::Previews => "-/previews/",
        }
    }

    /// The prefixes of the paths at an origin to which its proxy rules may lead.
    pub fn proxy_paths(self, origin: &OriginSettings) -> &[String] {
        match self {
            Self::Releases => &origin.proxy_paths,
            Self::Previews => &origin.preview_proxy_paths,
        }
    }

    /// The key of its head.
    pub fn head(self) -> String {
        format!("{}head", self.prefix())
    }

    /// The prefix of the keys of its indexes and files.
    pub fn files(self) -> String {
        format!("{}files/", self.prefix())
    }
}

impl Remark {
    /// A line that must be corrected.
    pub fn error(line: usize, why: String) -> Self {
        Self {
            line,
            why,
            is_error: true,
        }
    }

    /// A line that is left out, or may not do what its author expects.
    pub fn warning(line: usize, why: String) -> Self {
        Self {
            line,
            why,
            is_error: false,
        }
    }
}

impl Rules {
    /// Parses the texts of the [`RULE_FILES`]. The error starts with the file and the line, as in
    /// `_headers:3:`.
    pub fn parse([redirects, headers]: &[String; 2]) -> Result<Self, String> {
        let mut remarks = [Vec::new(), Vec::new()];
        let rules = Self {
            redirects: Redirects::parse(redirects, &mut remarks[0]),
            headers: HeaderRules::parse(headers, &mut remarks[1]),
        };
        for (file, remarks) in RULE_FILES.iter().zip(remarks) {
            if let Some(Remark { line, why, .. }) = remarks.iter().find(|remark| remark.is_error) {
                return Err(format!("{file}:{line}: {why}"));
            }
        }
        Ok(rules)
    }
}

/// The lines of a file with rules that are neither empty nor comments, with their numbers.
fn rule_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    // A lone carriage return ends a line too, or a comment would hide the rules after it.
    lines
        .flat_map(|(number, line)| line.split('\r').map(move |part| (number, part.trim())))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Whether a path is that of a page. Pages name other files, so they are sent last.
pub fn is_page(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(_, extension)| {
        ["html", "htm"]
            .iter()
            .any(|known| extension.eq_ignore_ascii_case(known))
    })
}

/// Whether a text can name a preview, which is a label of a host name.
pub fn is_preview_name(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Whether a page that is already open may still ask for a file. Next.js keeps the data of its
/// pages in text files.
fn is_needed_by_open_tabs(path: &str) -> bool {
    is_static(path) || path.ends_with(".json") || path.starts_with("_next/")
}

impl SiteHead {
    /// The live release, or the preview of that name.
    pub fn shown(&self, preview: Option<&str>, now: WallTime) -> Option<&Release> {
        preview.map_or(self.releases.first(), |name| {
            self.previews
                .get(name)
                .filter(|release| !release.is_expired_preview(now))
        })
    }

    /// All releases and previews.
    pub fn all(&self) -> impl Iterator<Item = &Release> {
        self.releases.iter().chain(self.previews.values())
    }

    /// The release that a rollback goes to: the one that was live before the live files were first
    /// published.
    pub fn previous(&self) -> Option<&Release> {
        let live = self.releases.first()?.original();
        self.releases.iter().find(|release| release.number < live)
    }

    /// The passwords for files that are older than the live release: its own, and those of the
    /// releases that `is_later` selects. For each path, the newest one counts.
    pub fn passwords_since(&self, is_later: impl Fn(&Release) -> bool) -> Vec<Password> {
        let mut passwords = Vec::new();
        let mut paths = BTreeSet::new();
        for (_, release) in self
            .releases
            .iter()
            .enumerate()
            .filter(|(at, release)| *at == 0 || is_later(release))
        {
            passwords.extend(
                release
                    .passwords
                    .iter()
                    .filter(|old| !paths.contains(&old.path))
                    .cloned(),
            );
            paths.extend(release.passwords.iter().map(|password| &password.path));
        }
        passwords
    }

    /// The next head. The release must have its serial as its number.
    pub fn with(&self, release: Release, preview: Option<&str>) -> Self {
        let mut head = Self {
            serial: release.number,
            ..self.clone()
        };
        head.previews
            .retain(|_, old| !old.is_expired_preview(release.created));
        match preview {
            Some(name) => drop(head.previews.insert(name.to_owned(), release)),
            None => head.releases.insert(0, release),
        }
        head.releases.truncate(1 + KEPT_RELEASES);
        head
    }
}

impl Release {
    /// The key of its index.
    pub fn index_key(&self, series: Series) -> String {
        format!("{}{}.json", series.files(), self.upload)
    }

    /// The number of the release that first had its files.
    pub fn original(&self) -> u64 {
        self.rollback_of.unwrap_or(self.number)
    }

    fn is_expired_preview(&self, now: WallTime) -> bool {
        self.created.0.saturating_add(PREVIEW_LIFETIME) < now.0
    }
}

impl File {
    /// The key of its object. Whatever an index says, that is among the files of its series.
    pub fn key(&self, series: Series, path: &str) -> String {
        format!("{}{}/{path}", series.files(), self.upload)
    }
}

impl Index {
    /// The file at a path, whether it is of this release or carried along.
    pub fn find(&self, path: &str) -> Option<&File> {
        self.files
            .get(path)
            .or_else(|| self.carried.get(path).map(|(file, _)| file))
    }

    /// Whether a file of an earlier release is still to be served.
    pub fn carries(&self, path: &str, now: WallTime) -> bool {
        self.carried
            .get(path)
            .is_some_and(|(_, until)| *until > now)
    }

    /// The keys of all its files.
    pub fn keys(&self, series: Series) -> impl Iterator<Item = String> {
        self.files
            .iter()
            .chain(self.carried.iter().map(|(path, (file, _))| (path, file)))
            .map(move |(path, file)| file.key(series, path))
    }

    /// Carries along what the pages of the release before this one, and of its recent predecessors,
    /// may ask for. A file that one of its `passwords` has protected is left behind.
    pub fn carry_from(&mut self, before: &Self, passwords: &[Password], now: WallTime) {
        let globs = Vec::from_iter(passwords.iter().map(|password| Glob::new(&password.path)));
        let is_protected = |path: &str| {
            Spellings::of_file(path)
                .iter()
                .any(|name| globs.iter().any(|glob| glob.may_match(name)))
        };
        let ended = before
            .files
            .iter()
            .filter(|(path, _)| is_needed_by_open_tabs(path))
            .map(|(path, file)| (path, (*file, WallTime(now.0 + CARRIED_FOR))));
        let all = ended.chain(
            before
                .carried
                .iter()
                .map(|(path, carried)| (path, *carried)),
        );
        let mut carried: Vec<_> = all
            .filter(|(path, (_, until))| {
                *until > now && !self.files.contains_key(*path) && !is_protected(path)
            })
            .collect();
        carried.sort_by_key(|(_, (_, until))| std::cmp::Reverse(*until));
        self.carried = carried
            .into_iter()
            .take(MAX_CARRIED)
            .map(|(path, carried)| (path.clone(), carried))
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
    fn files_are_carried_along_for_a_week_after_their_release_but_pages_documents_and_protected_files_are_not()
     {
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
