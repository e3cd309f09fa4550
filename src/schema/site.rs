//! The format of a site with releases, which `gossip-cdn publish` writes and a node reads (proposal 0050).
//!
//! ```text
//! -/head               a SiteHead: the releases and the previews
//! -/files/UPLOAD.json  the Index of a release
//! -/files/UPLOAD/PATH  a file. UPLOAD is a random name of the attempt that has sent it
//! ```
//!
//! Only the head is ever overwritten, and only by compare-and-swap.

pub mod headers;
mod pattern;
pub mod redirects;
pub mod traffic;

use std::collections::BTreeMap;

use gossip_cdn_model::{ContentHash, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::headers::HeaderRules;
use self::redirects::Redirects;

/// The key of the head.
pub const HEAD: &str = "-/head";
/// The prefix of the keys of all indexes and files.
pub const FILES: &str = "-/files/";
/// The names of the files with a site's rules.
pub const RULE_FILES: [&str; 2] = ["_redirects", "_headers"];
/// The largest head or index, in bytes. About 100,000 files fit.
pub const MAX_INDEX: u64 = 16 << 20;
/// The most rules in one file.
const MAX_RULES: usize = 2000;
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
}

/// The files and the rules of a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// Its files, by their paths without the first slash.
    pub files: BTreeMap<String, File>,
    /// The files of earlier releases that open tabs may still ask for, each with the time until which it is kept.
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

impl Rules {
    /// Parses the texts of the [`RULE_FILES`]. The error starts with the file and the line, as in `_headers:3:`.
    pub fn parse([redirects, headers]: &[String; 2]) -> Result<Self, String> {
        let located = |file: usize| move |(line, why): (usize, String)| format!("{}:{line}: {why}", RULE_FILES[file]);
        Ok(Self { redirects: Redirects::parse(redirects).map_err(located(0))?, headers: HeaderRules::parse(headers).map_err(located(1))? })
    }
}

/// The lines of a file with rules that are neither empty nor comments, with their numbers.
fn rule_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    // A lone carriage return ends a line too, or a comment would hide the rules after it.
    lines
        .flat_map(|(number, line)| line.split('\r').map(move |part| (number, part)))
        .filter(|(_, line)| !line.trim().is_empty() && !line.trim().starts_with('#'))
}

/// Whether a path is that of a page. Pages name other files, so they are sent last and never carried along.
pub fn is_page(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(_, extension)| ["html", "htm"].iter().any(|known| extension.eq_ignore_ascii_case(known)))
}

impl SiteHead {
    /// The live release, or the preview of that name.
    pub fn shown(&self, preview: Option<&str>, now: WallTime) -> Option<&Release> {
        preview.map_or(self.releases.first(), |name| self.previews.get(name).filter(|release| !release.is_expired_preview(now)))
    }

    /// All releases and previews.
    pub fn all(&self) -> impl Iterator<Item = &Release> {
        self.releases.iter().chain(self.previews.values())
    }

    /// The release that a rollback goes to: the one that was live before the live files were first published.
    pub fn previous(&self) -> Option<&Release> {
        let live = self.releases.first()?.original();
        self.releases.iter().find(|release| release.number < live)
    }

    /// The next head. The release must have its serial as its number.
    pub fn with(&self, release: Release, preview: Option<&str>) -> Self {
        let mut head = Self { serial: release.number, ..self.clone() };
        head.previews.retain(|_, old| !old.is_expired_preview(release.created));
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
    pub fn index_key(&self) -> String {
        format!("{FILES}{}.json", self.upload)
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
    /// The key of its object. Whatever an index says, that is below [`FILES`].
    pub fn key(&self, path: &str) -> String {
        format!("{FILES}{}/{path}", self.upload)
    }
}

impl Index {
    /// The file at a path, whether it is of this release or carried along.
    pub fn find(&self, path: &str) -> Option<&File> {
        self.files.get(path).or_else(|| self.carried.get(path).map(|(file, _)| file))
    }

    /// Whether a file of an earlier release is still to be served.
    pub fn carries(&self, path: &str, now: WallTime) -> bool {
        self.carried.get(path).is_some_and(|(_, until)| *until > now)
    }

    /// The keys of all its files.
    pub fn keys(&self) -> impl Iterator<Item = String> {
        self.files.iter().chain(self.carried.iter().map(|(path, (file, _))| (path, file))).map(|(path, file)| file.key(path))
    }

    /// Carries along what the pages of the release before this one, and of its recent predecessors, may ask for.
    pub fn carry_from(&mut self, before: &Self, now: WallTime) {
        let ended =
            before.files.iter().filter(|(path, _)| !is_page(path)).map(|(path, file)| (path, (*file, WallTime(now.0 + CARRIED_FOR))));
        let all = ended.chain(before.carried.iter().map(|(path, carried)| (path, *carried)));
        let mut carried: Vec<_> = all.filter(|(path, (_, until))| *until > now && !self.files.contains_key(*path)).collect();
        carried.sort_by_key(|(_, (_, until))| std::cmp::Reverse(*until));
        self.carried = carried.into_iter().take(MAX_CARRIED).map(|(path, carried)| (path.clone(), carried)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(paths: &[&str]) -> Index {
        let file = File { upload: Uuid::nil(), hash: ContentHash([0; 32]), size: 0 };
        Index { files: paths.iter().map(|path| ((*path).to_owned(), file)).collect(), ..Index::default() }
    }

    fn next(head: &SiteHead, rollback_of: Option<u64>, preview: Option<&str>, day: u64) -> SiteHead {
        head.with(
            Release { number: head.serial + 1, upload: Uuid::nil(), created: WallTime(day * DAY), files: 0, bytes: 0, rollback_of },
            preview,
        )
    }

    #[test]
    fn files_are_carried_along_for_a_week_after_their_release_but_pages_are_not() {
        let mut live = index(&["a.js", "old.HTML", "kept.css"]);
        for (day, file, carried) in [(100, "b.js", vec!["a.js"]), (106, "c.js", vec!["a.js", "b.js"]), (108, "b.js", vec!["c.js"])] {
            let before = std::mem::replace(&mut live, index(&[file, "kept.css"]));
            live.carry_from(&before, WallTime(day * DAY));
            assert_eq!(live.carried.keys().collect::<Vec<_>>(), carried);
        }
        assert_eq!([114, 115].map(|day| live.carries("c.js", WallTime(day * DAY))), [true, false]);
    }

    #[test]
    fn each_rollback_goes_further_back_and_old_releases_and_previews_end() {
        let mut head = (0..3).fold(SiteHead::default(), |head, _| next(&head, None, None, 0));
        for expected in [Some(2), Some(1), None] {
            assert_eq!(head.previous().map(Release::original), expected);
            head = next(&head, expected, None, 0);
        }
        let fixed = [None, None, Some(1), None].into_iter().fold(SiteHead::default(), |head, of| next(&head, of, None, 0));
        assert_eq!(fixed.previous().map(Release::original), Some(1), "a release that was rolled back does not return");
        head = next(&head, None, Some("pr-7"), 0);
        assert_eq!([30, 31].map(|day| head.shown(Some("pr-7"), WallTime(day * DAY)).is_some()), [true, false]);
        head = (0..20).fold(head, |head, _| next(&head, None, None, 31));
        assert_eq!((head.all().count(), head.releases[0].number), (11, 27));
    }
}
