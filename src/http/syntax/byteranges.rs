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

/// Separates the parts of one answer.
pub(crate) struct Framing {
    boundary: String,
    /// Each part, with the bytes that stand before it.
    parts: Vec<(Bytes, Range<u64>)>,
    end: Bytes,
}

impl Framing {
    /// The framing of these parts of `payload`; `media_type` is what a header says of it.
    pub(crate) fn new(payload: &Payload, media_type: &str, parts: Vec<Range<u64>>) -> Self {
        let boundary: String = payload.hash.to_string().chars().take(32).collect();
        let head = |part: &Range<u64>| {
            let first = part.start;
            let last = part.end.saturating_sub(1);
            format!(
                "\r\n--{boundary}\r\nContent-Type: {media_type}\r\nContent-Range: bytes \
                 {first}-{last}/{}\r\n\r\n",
                payload.size
            )
        };
        let parts = parts
            .into_iter()
            .map(|part| (Bytes::from(head(&part)), part))
            .collect();
        let end = Bytes::from(format!("\r\n--{boundary}--\r\n"));
        Self {
            boundary,
            parts,
            end,
        }
    }

    /// The answer's media type.
    pub(crate) fn media_type(&self) -> String {
        format!("multipart/byteranges; boundary={}", self.boundary)
    }

    /// The answer's length in bytes.
    pub(crate) fn length(&self) -> u64 {
        let parts = self
            .parts
            .iter()
            .map(|(head, part)| head.len() as u64 + (part.end - part.start));
        parts.sum::<u64>() + self.end.len() as u64
    }

    /// The answer's body. `open` streams one part, and is called once the parts before it are sent.
    pub(crate) fn body<S>(
        self,
        open: impl Fn(Range<u64>) -> S + 'static,
    ) -> impl Stream<Item = io::Result<Bytes>>
    where
        S: Stream<Item = io::Result<Bytes>>,
    {
        let once = |bytes| stream::iter([Ok(bytes)]);
        stream::iter(self.parts)
            .flat_map(move |(head, part)| once(head).chain(open(part)))
            .chain(once(self.end))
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
