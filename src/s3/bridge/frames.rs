//! Splits the unsigned chunks (frames) of an `aws-chunked` request body into shorter frames, to
//! bound memory use.
//!
//! The `s3s` crate buffers each frame completely before it passes the frame on, and a client may
//! send a whole object as one frame. A frame consists of a line with its length in hexadecimal
//! digits, then its bytes, then a line end. The last frame has length 0, and is followed by the
//! trailers.

use bytes::Bytes;

/// Longest line with a length, in bytes.
const MAX_LINE: usize = 18;

/// The place in a body.
pub(super) enum Reframer {
    /// Between frames, with the beginning of a line.
    Line(Vec<u8>),
    /// In a frame, with so many bytes left.
    Frame(usize),
    /// After the last frame, or after something that `s3s` has to judge.
    Done,
}

impl Reframer {
    /// Begins a body. One without unsigned frames stays as it is.
    pub(super) fn new(has_frames: bool) -> Self {
        if has_frames {
            Self::Line(Vec::new())
        } else {
            Self::Done
        }
    }

    /// Takes the next bytes, and returns them in frames that end within them.
    pub(super) fn pass(&mut self, mut chunk: Bytes) -> Bytes {
        let mut out = Vec::new();
        while !chunk.is_empty() {
            match self {
                Self::Done if out.is_empty() => return chunk,
                Self::Done => out.extend_from_slice(&std::mem::take(&mut chunk)),
                Self::Frame(left) => {
                    let bytes = chunk.split_to(chunk.len().min(*left));
                    [format!("{:x}\r\n", bytes.len()).as_bytes(), &bytes, b"\r\n"]
                        .iter()
                        .for_each(|piece| out.extend_from_slice(piece));
                    *self = if *left == bytes.len() {
                        Self::Line(Vec::new())
                    } else {
                        Self::Frame(*left - bytes.len())
                    };
                }
                Self::Line(line) => {
                    line.extend_from_slice(&chunk.split_to(1));
                    if line == b"\r\n" {
                        line.clear();
                    } else if let Some(length @ 1..) = length_in(line) {
                        *self = Self::Frame(length);
                    } else if line.ends_with(b"\n") || line.len() > MAX_LINE {
                        out.append(line);
                        *self = Self::Done;
                    }
                }
            }
        }
        out.into()
    }
}

fn length_in(line: &[u8]) -> Option<usize> {
    usize::from_str_radix(str::from_utf8(line.strip_suffix(b"\r\n")?).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_ends_where_the_bytes_that_arrived_end() {
        let mut reframer = Reframer::new(true);
        let passed = [
            "A\r",
            "\n0123",
            "\r\n6789\r",
            "\n1\r\nx\r\n0\r\nsum:",
            "1\r\n\r\n",
        ]
        .map(|chunk| reframer.pass(chunk.into()));
        assert_eq!(
            passed,
            [
                "",
                "4\r\n0123\r\n",
                "6\r\n\r\n6789\r\n",
                "1\r\nx\r\n0\r\nsum:",
                "1\r\n\r\n"
            ]
        );
        assert_eq!(Reframer::new(false).pass("A\r\n0".into()), "A\r\n0");
    }
}
