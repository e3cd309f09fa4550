//! What is kept of a request. Lists, tails and logs get a client's text only from here.

use std::borrow::Cow;

use actix_web::HttpRequest;
use actix_web::http::header;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::site::requests::RequestLine;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::guard::host_name;
use gossip_cdn_server::request::tap::Finished;

/// The most bytes of a value in a list, and of a header in a line.
pub(crate) const MAX_VALUE: usize = 256;
/// The most bytes of a path in a line.
const MAX_PATH: usize = 2048;
/// The most bytes in the name of a parameter.
const MAX_NAME: usize = 32;
/// The same for a parameter without a value, which may itself be a secret.
const MAX_FLAG: usize = 12;

/// A path with the names of its parameters, but without their values.
pub(crate) fn path<'a>(path: &'a str, query: &str) -> Cow<'a, str> {
    let mut kept = match misplaced_query(path).and_then(|at| path.get(..at)) {
        Some(before) => Cow::Owned(format!("{before}?*")),
        None => Cow::Borrowed(path),
    };
    for (at, pair) in query.split('&').filter(|pair| !pair.is_empty()).enumerate() {
        kept.to_mut().extend([
            if at == 0 { "?" } else { "&" },
            name_of(pair).unwrap_or("*"),
        ]);
    }
    kept
}

/// Where a path has parameters, as when a program has escaped a whole link, or added the id of a
/// session.
fn misplaced_query(path: &str) -> Option<usize> {
    // The replacements keep all positions.
    let plain = path
        .contains(['%', '='])
        .then(|| path.to_ascii_lowercase())?
        .replace("%253d", "=====")
        .replace("%3d", "===");
    let marks = [";", "&", "%3f", "%253f", "share=", "signature="];
    let mut offset = 0;
    for segment in plain.split_inclusive('/') {
        let start = marks
            .into_iter()
            .filter_map(|mark| segment.find(mark))
            .min();
        if let Some(start) = start.filter(|start| segment.rfind('=') > Some(*start)) {
            return Some(offset + start);
        }
        offset += segment.len();
    }
    None
}

/// The name in `NAME=VALUE`, unless it looks like a value.
pub(crate) fn name_of(pair: &str) -> Option<&str> {
    // Base64 ends in equals signs.
    let pair = pair.trim_end_matches('=');
    let is_made_of = |name: &str, is_allowed: fn(&u8) -> bool| {
        name.bytes()
            .all(|byte| is_allowed(&byte) || b"-_.[]".contains(&byte))
    };
    match pair.split_once('=') {
        Some((name, _)) => {
            (name.len() <= MAX_NAME && is_made_of(name, u8::is_ascii_alphanumeric)).then_some(name)
        }
        None => {
            (pair.len() <= MAX_FLAG && is_made_of(pair, u8::is_ascii_lowercase)).then_some(pair)
        }
    }
}

/// The host name in `Referer`.
pub(crate) fn referrer(request: &HttpRequest) -> Option<&str> {
    host_in(request.headers().get(header::REFERER)?.to_str().ok()?)
}

fn host_in(url: &str) -> Option<&str> {
    let authority = url
        .split_once(':')?
        .1
        .strip_prefix("//")?
        .split(['/', '?', '#'])
        .next()?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    ((1..MAX_VALUE).contains(&host.len())
        && host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)))
    .then_some(host)
}

/// The beginning of a text, with at most so many bytes.
pub(crate) fn shortened(text: &str, most: usize) -> &str {
    text.split_at(text.floor_char_boundary(most)).0
}

/// The line of a request that has ended now at that node.
pub(crate) fn line(
    finished: &Finished,
    reason: Option<&str>,
    node: &str,
    now: WallTime,
) -> RequestLine {
    let Finished {
        request,
        client,
        method,
        status,
        bytes,
        micros,
        cache,
        ..
    } = finished;
    let short = |text: &str| shortened(text, MAX_VALUE).to_owned();
    RequestLine {
        time: rfc3339(now),
        node: node.to_owned(),
        client: *client,
        method: short(method.as_str()),
        host: short(&host_name(request.head()).unwrap_or_default()),
        path: shortened(&path(request.path(), request.query_string()), MAX_PATH).to_owned(),
        protocol: format!("{:?}", request.version()),
        status: *status,
        bytes: *bytes,
        micros: *micros,
        cache: cache.map(|cache| cache.name.to_owned()),
        reason: reason.map(str::to_owned),
        referrer: referrer(request).map(str::to_owned),
        user_agent: request
            .headers()
            .get(header::USER_AGENT)
            .map(|agent| short(&String::from_utf8_lossy(agent.as_bytes()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_keeps_its_names_and_loses_its_values() {
        for (url, expected) in [
            ("/a?share=S3cret&zip", "/a?share&zip"),
            (
                "/a?X-Amz-Signature=S3cret&&prefix=",
                "/a?X-Amz-Signature&prefix",
            ),
            ("/a?S3cret&S3cret==&share%3DS3cret=1", "/a?*&*&*"),
            ("/a%3Fshare%3DS3cret", "/a?*"),
            ("/a;jsessionid=S3cret", "/a?*"),
            ("/a%23share=S3cret", "/a%23?*"),
            ("/R&D/year=2026/Q&A%20list", "/R&D/year=2026/Q&A%20list"),
        ] {
            let (before, query) = url.split_once('?').unwrap_or((url, ""));
            assert_eq!(path(before, query), expected);
        }
    }

    #[test]
    fn a_referrer_keeps_only_its_host() {
        assert_eq!(
            [
                "https://ann:S3cret@a.example:8/b?c=@d",
                "http://a.example?S3cret"
            ]
            .map(host_in),
            [Some("a.example"); 2]
        );
        assert_eq!(
            ["S3cret", "https://", "https://a\"b/"].map(host_in),
            [None; 3]
        );
    }
}
