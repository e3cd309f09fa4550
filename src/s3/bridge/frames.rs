//! Splits the unsigned chunks (frames) of an `aws-chunked` request body into shorter frames.
//!
//! A client may send a whole object as one frame, but the `s3s` crate cannot read the length of a
//! frame of 4 GiB or more. A frame consists of a line with its length in hexadecimal digits, then
//! its bytes, then a line end. The last frame has length 0, and is followed by the trailers.

use bytes::Bytes;

/// Longest line with the length of a frame, in bytes: 16 hexadecimal digits and the line end.
const MAX_LINE: usize = 18;

/// Splits the frames of one body. Its variants say where in the body it is.
pub(super) enum Reframer {
    /// Between two frames. These bytes of the next line have arrived.
    Line(Vec<u8>),
    /// In a frame, of which this many bytes are left.
    Frame(usize),
    /// After the last frame, or after malformed input that `s3s` will refuse. All further bytes
    /// pass unchanged.
    Done,
}

impl Reframer {
    /// Returns the state at the start of a body. A body without unsigned frames passes unchanged.
    pub(super) fn new(has_frames: bool) -> Self {
        if has_frames {
            Self::Line(Vec::new())
        } else {
            Self::Done
        }
    }

    /// Takes the next bytes of an `aws-chunked` body, and returns their content in complete frames,
    /// so that `s3s` need not buffer a long one. A frame that continues after `chunk` is ended
    /// early, and its rest becomes a new frame in the next call.
    pub(super) fn reframe(&mut self, mut chunk: Bytes) -> Bytes {
        let mut output = Vec::new();
        while !chunk.is_empty() {
            match self {
                Self::Done if output.is_empty() => return chunk,
                Self::Done => {
                    output.extend_from_slice(&chunk);
                    break;
                }
                Self::Frame(remaining) => {
                    let content = chunk.split_to(chunk.len().min(*remaining));
                    write_frame(&content, &mut output);
                    *remaining -= content.len();
                    if *remaining == 0 {
                        *self = Self::Line(Vec::new());
                    }
                }
                // Between frames, read the line with the next frame's length, byte by byte.
                Self::Line(line) => {
                    line.extend_from_slice(&chunk.split_to(1));
                    if line == b"\r\n" {
                        // This line end belongs to the previous frame.
                        line.clear();
                    } else if let Some(length @ 1..) = parse_length(line) {
                        *self = Self::Frame(length);
                    } else if line.ends_with(b"\n") || line.len() > MAX_LINE {
                        // This is the last frame, whose length is 0, or it is malformed.
                        output.append(line);
                        *self = Self::Done;
                    }
                }
            }
        }
        output.into()
    }
}

fn write_frame(content: &[u8], output: &mut Vec<u8>) {
    output.extend_from_slice(format!("{:x}\r\n", content.len()).as_bytes());
    output.extend_from_slice(content);
    output.extend_from_slice(b"\r\n");
}

/// Parses the line with the length of a frame. Returns `None` if it is incomplete or malformed.
fn parse_length(line: &[u8]) -> Option<usize> {
    let digits = str::from_utf8(line.strip_suffix(b"\r\n")?).ok()?;
    usize::from_str_radix(digits, 16).ok()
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
        .map(|chunk| reframer.reframe(chunk.into()));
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
        assert_eq!(Reframer::new(false).reframe("A\r\n0".into()), "A\r\n0");
    }
}
