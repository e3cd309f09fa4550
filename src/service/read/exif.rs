//! Looks up single fields of a photo's Exif data, which is a TIFF structure (CIPA DC-008, section
//! 4.6).
//!
//! The bytes are untrusted input. A lookup scans one directory and allocates nothing, whatever they
//! contain.

/// What comes before the TIFF header in a JPEG, and in most HEIC files.
const LABEL: &[u8] = b"Exif\0\0";
/// The usual TIFF header in both byte orders. Its second half is the offset of the first directory.
const HEADERS: [&[u8]; 2] = [b"MM\0\x2a\0\0\0\x08", b"II\x2a\0\x08\0\0\0"];
/// The bytes of one entry of a directory: its tag (2), type (2), count (4) and value (4).
const ENTRY_SIZE: usize = 12;
/// The type of a field with 16 bits.
const SHORT: usize = 3;

// The tags of the fields.
const ORIENTATION: usize = 0x0112;
const THUMBNAIL_START: usize = 0x0201;
const THUMBNAIL_LENGTH: usize = 0x0202;
const EXIF_DIRECTORY: usize = 0x8769;
const DATE_TIME_ORIGINAL: usize = 0x9003;
const OFFSET_TIME_ORIGINAL: usize = 0x9011;

/// The bytes from the TIFF header on. All offsets count from there.
#[derive(Clone, Copy)]
pub(super) struct Exif<'a>(&'a [u8]);

impl<'a> Exif<'a> {
    /// Finds Exif data in a chunk of a file. It searches for the TIFF header, so that no container
    /// format has to be parsed.
    pub(super) fn find(chunk: &'a [u8]) -> Option<Self> {
        for offset in 0..chunk.len() {
            let (before, rest) = chunk.split_at(offset);
            let has_magic = matches!(rest, [b'M', b'M', 0, 0x2a, ..] | [b'I', b'I', 0x2a, 0, ..]);
            if !has_magic {
                continue;
            }
            // Four bytes can match by chance, so the label or the rest of the usual header must be
            // there too.
            if before.ends_with(LABEL) || HEADERS.iter().any(|header| rest.starts_with(header)) {
                return Some(Self(rest));
            }
        }
        None
    }

    /// Returns how the picture must be rotated or mirrored, as a number from 1 to 8.
    pub(super) fn orientation(self) -> Option<usize> {
        self.field(self.first_directory()?, ORIENTATION)
    }

    /// Returns the bytes of the embedded thumbnail, which the second directory describes.
    pub(super) fn thumbnail(self) -> Option<&'a [u8]> {
        let directory = self.next_directory(self.first_directory()?)?;
        let start = self.field(directory, THUMBNAIL_START)?;
        let length = self.field(directory, THUMBNAIL_LENGTH)?;
        self.bytes(start, length)
    }

    /// Returns the local time at which the photo was taken, such as `2026:07:01 10:30:00`.
    pub(super) fn time(self) -> Option<&'a str> {
        self.text(DATE_TIME_ORIGINAL, 19)
    }

    /// Returns the zone of the capture time, such as `+02:00`.
    pub(super) fn zone(self) -> Option<&'a str> {
        self.text(OFFSET_TIME_ORIGINAL, 6)
    }

    /// Returns the first `length` bytes of a text field in the Exif directory.
    fn text(self, tag: usize, length: usize) -> Option<&'a str> {
        let directory = self.field(self.first_directory()?, EXIF_DIRECTORY)?;
        str::from_utf8(self.bytes(self.field(directory, tag)?, length)?).ok()
    }

    /// Returns the offset of the first directory, which is stored in the TIFF header.
    fn first_directory(self) -> Option<usize> {
        self.number(4, 4)
    }

    /// Returns the offset of the directory after the one at `directory`, or `None` if that is the
    /// last.
    fn next_directory(self, directory: usize) -> Option<usize> {
        // A directory has a count of two bytes, its entries, and the offset of the next directory.
        let entry_count = self.number(directory, 2)?;
        let next = self.number(directory + 2 + entry_count * ENTRY_SIZE, 4)?;
        (next > 0).then_some(next)
    }

    /// Looks up `tag` in the directory at that offset. Returns the number in the field, or the
    /// offset of its value if that has more than four bytes.
    fn field(self, directory: usize, tag: usize) -> Option<usize> {
        let entry_count = self.number(directory, 2)?;
        let entry = (0..entry_count)
            .map(|index| directory + 2 + index * ENTRY_SIZE)
            .find(|entry| self.number(*entry, 2) == Some(tag))?;

        // An entry has its tag at byte 0, its type at byte 2, and its value at byte 8.
        let field_type = self.number(entry + 2, 2)?;
        let length = if field_type == SHORT { 2 } else { 4 };
        self.number(entry + 8, length)
    }

    /// Reads an unsigned number of `length` bytes, in the byte order that the TIFF header declares.
    fn number(self, offset: usize, length: usize) -> Option<usize> {
        let bytes = self.bytes(offset, length)?.iter();
        let append = |number: usize, byte: &u8| number * 256 + usize::from(*byte);
        let is_big_endian = self.0.starts_with(b"MM");
        if is_big_endian {
            Some(bytes.fold(0, append))
        } else {
            Some(bytes.rev().fold(0, append))
        }
    }

    fn bytes(self, offset: usize, length: usize) -> Option<&'a [u8]> {
        self.0.get(offset..)?.get(..length)
    }
}
