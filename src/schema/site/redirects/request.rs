//! A request as the lines of `_redirects` read it. Each part is parsed at most once, however many
//! lines there are.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;

use crate::site::pattern::{Asked, SplitUrl};

pub(super) struct ParsedRequest<'a> {
    pub(super) asked: Asked<'a>,
    url: OnceCell<SplitUrl<'a>>,
    query: OnceCell<Query<'a>>,
    /// In lowercase.
    cookie_names: OnceCell<BTreeSet<String>>,
    /// The visitor's first language in lowercase, with and without its region.
    languages: OnceCell<[String; 2]>,
}

pub(super) struct Query<'a> {
    /// The first value of each parameter, decoded.
    pub(super) values: BTreeMap<&'a str, String>,
    /// The number of parameters, including repeated ones.
    pub(super) count: usize,
}

impl<'a> ParsedRequest<'a> {
    pub(super) fn new(asked: &Asked<'a>) -> Self {
        Self {
            asked: *asked,
            url: OnceCell::new(),
            query: OnceCell::new(),
            cookie_names: OnceCell::new(),
            languages: OnceCell::new(),
        }
    }

    pub(super) fn url(&self) -> &SplitUrl<'a> {
        self.url
            .get_or_init(|| SplitUrl::new(&self.asked, self.asked.path))
    }

    pub(super) fn query(&self) -> &Query<'a> {
        self.query.get_or_init(|| {
            let mut query = Query {
                values: BTreeMap::new(),
                count: 0,
            };
            for pair in self.asked.query.split('&').filter(|pair| !pair.is_empty()) {
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                query
                    .values
                    .entry(name)
                    .or_insert_with(|| percent_decode_str(value).decode_utf8_lossy().into_owned());
                query.count += 1;
            }
            query
        })
    }

    /// `name` is in lowercase.
    pub(super) fn has_cookie(&self, name: &str) -> bool {
        self.cookie_names
            .get_or_init(|| {
                self.cookies()
                    .map(|(name, _)| name.to_ascii_lowercase())
                    .collect()
            })
            .contains(name)
    }

    /// Whether the visitor's first language is this one, which is in lowercase.
    pub(super) fn prefers(&self, language: &str) -> bool {
        let languages = self.languages.get_or_init(|| {
            // Pages that were written for Netlify store the visitor's choice in this cookie.
            let chosen = self
                .cookies()
                .find(|(name, _)| *name == "nf_lang")
                .map_or(self.asked.languages, |(_, value)| value);
            let first = chosen.split([',', ';']).next().unwrap_or_default().trim();
            [first, first.split('-').next().unwrap_or_default()].map(str::to_ascii_lowercase)
        });
        languages.iter().any(|preferred| preferred == language)
    }

    fn cookies(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.asked
            .cookies
            .split(';')
            .filter_map(|cookie| cookie.trim().split_once('='))
    }
}
