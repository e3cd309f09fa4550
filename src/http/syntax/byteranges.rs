//! Builds the `multipart/byteranges` response to a request for several byte ranges (RFC 9110
//! section 14.6).
//!
//! The multipart boundary is derived from the content's hash, so it is infeasible to craft a file
//! that contains its own boundary.

use std::io;
use std::ops::Range;

use actix_web::web::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_protocol::Payload;

/// The boundaries and headers around the ranges in a `multipart/byteranges` body.
pub(crate) struct Framing {
    boundary: String,
    /// Each range, preceded by its boundary and headers.
    ranges: Vec<(Bytes, Range<u64>)>,
    closing_boundary: Bytes,
}

impl Framing {
    /// Creates the framing for `ranges` of `payload`. `media_type` is the `Content-Type` of each
    /// range.
    pub(crate) fn new(payload: &Payload, media_type: &str, ranges: Vec<Range<u64>>) -> Self {
        // The boundary must not occur in the content, so take it from the content's own hash.
        let boundary: String = payload.hash.to_string().chars().take(32).collect();
        let mut framed_ranges = Vec::with_capacity(ranges.len());
        for range in ranges {
            let first = range.start;
            let last = range.end.saturating_sub(1);
            let head = format!(
                "\r\n--{boundary}\r\nContent-Type: {media_type}\r\nContent-Range: bytes \
                 {first}-{last}/{}\r\n\r\n",
                payload.size
            );
            framed_ranges.push((Bytes::from(head), range));
        }
        let closing_boundary = Bytes::from(format!("\r\n--{boundary}--\r\n"));
        Self {
            boundary,
            ranges: framed_ranges,
            closing_boundary,
        }
    }

    /// Returns the `Content-Type` of the response.
    pub(crate) fn media_type(&self) -> String {
        format!("multipart/byteranges; boundary={}", self.boundary)
    }

    /// Returns the length of the whole body, in bytes.
    pub(crate) fn length(&self) -> u64 {
        let mut length = self.closing_boundary.len() as u64;
        for (head, range) in &self.ranges {
            length += head.len() as u64 + (range.end - range.start);
        }
        length
    }

    /// Returns the body as a stream. `open` streams the content of one range, and is called only
    /// after the earlier ranges have been sent.
    pub(crate) fn body<S>(
        self,
        open: impl Fn(Range<u64>) -> S + 'static,
    ) -> impl Stream<Item = io::Result<Bytes>>
    where
        S: Stream<Item = io::Result<Bytes>>,
    {
        let single_chunk = |bytes| stream::iter([Ok(bytes)]);
        stream::iter(self.ranges)
            .flat_map(move |(head, range)| single_chunk(head).chain(open(range)))
            .chain(single_chunk(self.closing_boundary))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt as _;
    use gossip_cdn_protocol::{ContentHash, Sha256Digest};

    use super::*;

    #[actix_web::test]
    async fn the_body_is_as_long_as_it_says() {
        let bytes = Bytes::from_static(b"0123456789");
        let hash = ContentHash::of(&bytes);
        let payload = Payload {
            hash,
            sha256: Some(Sha256Digest([0; 32])),
            list: Default::default(),
            size: 10,
            media_type: String::new(),
            kind: Default::default(),
            encryption: Default::default(),
        };
        let framing = Framing::new(&payload, "text/plain", vec![0..2, 9..10]);
        let length = framing.length();
        let boundary = framing.boundary.clone();
        let slice = move |part: Range<u64>| {
            let at = |offset| usize::try_from(offset).unwrap();
            stream::iter([Ok(bytes.slice(at(part.start)..at(part.end)))])
        };
        let body: Vec<Bytes> = framing.body(slice).try_collect().await.unwrap();
        let text = String::from_utf8(body.concat()).unwrap();
        assert_eq!(text.len() as u64, length);
        let part = |range, body| {
            format!(
                "\r\n--{boundary}\r\nContent-Type: text/plain\r\nContent-Range: bytes \
                 {range}/10\r\n\r\n{body}"
            )
        };
        assert_eq!(
            text,
            format!(
                "{}{}\r\n--{boundary}--\r\n",
                part("0-1", "01"),
                part("9-9", "9")
            )
        );
    }
}
