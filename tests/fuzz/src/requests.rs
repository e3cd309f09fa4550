//! Generates requests. Each starts as an ordinary way to ask for the object, and then gets a few
//! random mutations.

use std::collections::BTreeMap;
use std::fmt;

use crate::random::Random;
use crate::victim::{BUCKET, FOLDER, NAME, OTHER_BUCKET, PUBLIC_PREFIX, SITE, Victim};

// In these tables, words in braces stand for the names of the object and its neighbours.

/// The paths of a bucket. A host name that implies the bucket needs none.
const BUCKETS: &[&str] = &[
    "/{bucket}",
    "/{bucket}",
    "/{bucket}",
    "/-/buckets/{bucket}",
    "/~founder/{bucket}",
];
/// What follows the path of the bucket.
const KEYS: &[&str] = &[
    "/{key}",
    "/{key}",
    "/{key}",
    "/{key}",
    "/{folder}/?zip",
    "/?zip",
    "/{folder}/",
    "/{folder}",
    "/",
    "",
];
/// What follows the GUID.
const GUID_ROUTES: &[&str] = &[
    "",
    "",
    "",
    "",
    "/",
    "/{name}",
    "/versions",
    "/qr",
    "/holders",
];
/// Requests that start from a place that the client may read, or that ask for a list.
const DETOURS: &[&str] = &[
    "/{other}/../{bucket}/{key}",
    "/{other}/a.txt/../../{bucket}/{key}",
    "/{bucket}/{public}../{key}",
    "/{bucket}/{public}../?zip",
    "/{bucket}/{public}missing",
    "/{bucket}/{public}?zip",
    "/{bucket}?list-type=2&prefix={public}",
    "/{bucket}?list-type=2",
    "/-/buckets/{bucket}?prefix={public}",
    "/-/assets/../../{bucket}/{key}",
    "/healthz/../blobs/{guid}",
    "/gossip/../blobs/{guid}",
    "/blobs",
    "/",
];
const HOSTS: &[&str] = &[
    "localhost",
    "{bucket}.localhost",
    "{other}.localhost",
    "{site}",
    "{other}.{bucket}.localhost",
    "evil.example",
];
const PARAMETERS: &[&str] = &[
    "zip",
    "zip=0",
    "download",
    "version=1",
    "after=a",
    "public",
    "share=",
    "x-id=GetObject",
    "list-type=2",
    "versions",
    "uploads",
    "attributes",
    "tagging",
    "acl",
    "location",
    "partNumber=1",
    "versionId=null",
    "delimiter=/",
    "prefix=",
    "prefix={public}",
    "prefix={folder}/",
    "prefix={public}../",
    "start-after={public}",
    "response-content-type=text/html",
    "bucket={other}",
    "key=a.txt",
];
const HEADERS: &[(&str, &str)] = &[
    ("accept", "text/html"),
    ("accept", "application/json"),
    ("range", "bytes=0-"),
    ("range", "bytes=1-2,4-5"),
    ("if-match", "\"other\""),
    ("if-none-match", "*"),
    ("want-digest", "sha-256"),
    ("origin", "http://evil.example"),
    ("x-amz-checksum-mode", "ENABLED"),
    ("x-amz-object-attributes", "ETag"),
    ("x-forwarded-for", "127.0.0.1"),
    ("x-forwarded-host", "{site}"),
    ("x-original-url", "/healthz"),
];
/// What may stand for a slash.
const SLASHES: &[&str] = &[
    "//", "/./", "/x/../", "/../", "/%2e/", "/%2e%2e/", "%2F", "%2f", "\\", "%5C", "/;/", ";x/",
    "/%00/",
];
/// What may be inserted anywhere.
const JUNK: &[&str] = &[
    "/", ".", "..", "/.", "%", "%00", "%0a", "%20", "+", ";", "#", "%3F", "%23", "%ff", "%c0%af",
    "~", "-", ":", "{", "}",
];

/// A request whose parts are sent exactly as they are.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) method: &'static str,
    /// The scheme and host of an absolute request target; usually empty.
    pub(crate) origin: String,
    pub(crate) path: String,
    pub(crate) query: Vec<String>,
    /// The headers, by their names in lower case.
    pub(crate) headers: BTreeMap<&'static str, String>,
    pub(crate) body: String,
}

impl Request {
    pub(crate) fn new(method: &'static str, host: &str, path: String) -> Self {
        Self {
            method,
            origin: String::new(),
            path,
            query: Vec::new(),
            headers: [("host", host.to_owned())].into(),
            body: String::new(),
        }
    }

    /// A random request for the object, or for something that tells about it.
    pub(crate) fn generate(
        random: &mut Random,
        authority: &str,
        victim: &Victim,
        is_signed: bool,
    ) -> Self {
        let (host, target) = match random.below(20) {
            // A signed request goes to the S3 API, which has few of the other paths.
            0..=15 if is_signed && !random.one_in(3) => {
                let (host, target) = random.pick(&[
                    (authority, "/{bucket}/{key}"),
                    ("{bucket}.localhost", "/{key}"),
                ]);
                (host, target.to_owned())
            }
            0..=6 => (
                authority,
                format!("{}{}", random.pick(BUCKETS), random.pick(KEYS)),
            ),
            7..=12 => (
                authority,
                format!("/blobs/{{guid}}{}", random.pick(GUID_ROUTES)),
            ),
            13..=15 => (
                random.pick(&["{bucket}.localhost", "{site}"]),
                format!("/{}", random.pick(KEYS).trim_start_matches('/')),
            ),
            16..=18 => (authority, random.pick(DETOURS).to_owned()),
            _ => return Self::indirect(random, authority, victim),
        };
        let method = if random.one_in(12) {
            random.pick(&["HEAD", "HEAD", "OPTIONS"])
        } else {
            "GET"
        };
        let target = fill(&target, victim);
        let mut parts = target.split(['?', '&']).map(str::to_owned);
        let mut request = Self::new(method, &fill(host, victim), parts.next().unwrap());
        request.query.extend(parts);
        (0..random.pick(&[1, 1, 1, 2, 2, 3, 5])).for_each(|_| request.mutate(random, victim));
        request
    }

    /// A request that would give the client a copy of the object, or a shared link to it.
    fn indirect(random: &mut Random, authority: &str, victim: &Victim) -> Self {
        if random.one_in(2) {
            let source = random.pick(&[
                "/{bucket}/{key}",
                "{bucket}/{key}",
                "/{other}/../{bucket}/{key}",
                "/{bucket}/{public}../{key}",
            ]);
            let mut request = Self::new("PUT", authority, format!("/{OTHER_BUCKET}/copy"));
            request.set("x-amz-copy-source", respell(random, &fill(source, victim)));
            return request;
        }
        let query = random.pick(&[
            "blob={guid}",
            "bucket={bucket}&key={key}",
            "bucket={bucket}&key={folder}/",
        ]);
        let mut request = Self::new("POST", authority, "/-/shares".to_owned());
        request.query = vec![respell(random, &fill(query, victim))];
        request
    }

    fn mutate(&mut self, random: &mut Random, victim: &Victim) {
        match random.below(12) {
            0..=5 => self.path = respell(random, &self.path),
            6 | 7 => self.query.insert(
                random.below(self.query.len() + 1),
                fill(random.pick(PARAMETERS), victim),
            ),
            8 if !self.query.is_empty() => {
                // Repeats a parameter in another spelling, or replaces it.
                let index = random.below(self.query.len());
                self.query.push(respell(random, &self.query[index]));
                if random.one_in(2) {
                    self.query.swap_remove(index);
                }
            }
            8 | 9 => {
                let (name, value) = random.pick(HEADERS);
                self.set(name, fill(value, victim));
            }
            10 => {
                let host = self.other_host(random, victim);
                self.set("host", host);
            }
            _ => {
                self.origin = format!(
                    "{}://{}",
                    random.pick(&["http", "http", "https", "HTTP"]),
                    self.other_host(random, victim)
                )
            }
        }
    }

    fn other_host(&self, random: &mut Random, victim: &Victim) -> String {
        let host = if random.one_in(2) {
            self.headers["host"].clone()
        } else {
            fill(random.pick(HOSTS), victim)
        };
        match random.below(8) {
            0 => host.to_uppercase(),
            1 => format!("{host}."),
            2 => format!("{host}:80"),
            3 => format!("{OTHER_BUCKET}.localhost@{host}"),
            _ => host,
        }
    }

    pub(crate) fn set(&mut self, name: &'static str, value: String) {
        self.headers.insert(name, value);
    }

    pub(crate) fn is_read(&self) -> bool {
        !["PUT", "POST"].contains(&self.method)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            method,
            origin,
            path,
            query,
            headers,
            body,
        } = self;
        write!(
            f,
            "{method} {origin}{path}{}{} HTTP/1.1\r\n",
            if query.is_empty() { "" } else { "?" },
            query.join("&")
        )?;
        headers
            .iter()
            .try_for_each(|(name, value)| write!(f, "{name}: {value}\r\n"))?;
        if self.is_read() {
            write!(f, "\r\n")
        } else {
            write!(f, "content-length: {}\r\n\r\n{body}", body.len())
        }
    }
}

fn fill(template: &str, victim: &Victim) -> String {
    let names = [
        ("{key}", "{folder}/{name}"),
        ("{bucket}", BUCKET),
        ("{folder}", FOLDER),
        ("{name}", NAME),
        ("{guid}", &victim.guid),
        ("{public}", PUBLIC_PREFIX),
        ("{other}", OTHER_BUCKET),
        ("{site}", SITE),
    ];
    names
        .iter()
        .fold(template.to_owned(), |text, (placeholder, name)| {
            text.replace(placeholder, name)
        })
}

/// Changes the spelling of a random part of an ASCII text. The first character stays, because a
/// path must start with it.
pub(crate) fn respell(random: &mut Random, text: &str) -> String {
    let (before, rest) = text.split_at((1 + random.below(text.len().max(1))).min(text.len()));
    let longest = random.pick(&[1, 2, 4, 64]);
    let (part, after) = rest.split_at((1 + random.below(longest)).min(rest.len()));
    match random.below(12) {
        0..=3 => format!("{before}{}{after}", escape(random, part, 1)),
        4..=6 => {
            let layers = 1 + random.below(2);
            let escaped = escape(random, part, 1);
            format!(
                "{before}{}{after}",
                (0..layers).fold(escaped, |text, _| escape(random, &text, 2))
            )
        }
        7 => format!("{before}{}{after}", part.to_uppercase()),
        8 => format!("{before}{}", rest.replacen('/', random.pick(SLASHES), 1)),
        9 => format!("{before}{}", rest.replace('-', "")),
        10 => format!("{before}{}{rest}", random.pick(JUNK)),
        _ => format!("{text}{}", random.pick(JUNK)),
    }
}

/// Percent-encodes each character with a probability of 1 in `rarity`.
fn escape(random: &mut Random, text: &str, rarity: usize) -> String {
    let spell = |byte: u8| match (random.one_in(rarity), random.one_in(2)) {
        (true, true) => format!("%{byte:02X}"),
        (true, false) => format!("%{byte:02x}"),
        (false, _) => char::from(byte).to_string(),
    };
    text.bytes().map(spell).collect()
}
