//! Looks up single fields of a photo's Exif data, which is a TIFF structure (CIPA DC-008, section
//! 4.6).
//!
//! The bytes are a stranger's input. A lookup scans one directory and allocates nothing, whatever
//! they say.

/// What comes before the TIFF header in a JPEG, and in most HEIC files.
const LABEL: &[u8] = b"Exif\0\0";
/// The usual TIFF header in both byte orders. Its second half is the offset of the first directory.
const HEADERS: [&[u8]; 2] = [b"MM\0\x2a\0\0\0\x08", b"II\x2a\0\x08\0\0\0"];
const ENTRY_SIZE: usize = 12;
/// The type of a field with 16 bits.
const SHORT: usize = 3;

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
    /// Finds the data in a piece of a file by its header, so that no container has to be parsed.
    pub(super) fn find(piece: &'a [u8]) -> Option<Self> {
        let begins_at = |at: &usize| {
            let (before, rest) = piece.split_at(*at);
            matches!(rest, [b'M', b'M', 0, 0x2a, ..] | [b'I', b'I', 0x2a, 0, ..])
                && (before.ends_with(LABEL)
                    || HEADERS.iter().any(|header| rest.starts_with(header)))
        };
        piece.get((0..piece.len()).find(begins_at)?..).map(Self)
    }

    /// How the picture must be turned, from 1 to 8.
    pub(super) fn orientation(self) -> Option<usize> {
        self.field(self.first_directory()?, ORIENTATION)
    }

    /// The thumbnail, which the second directory describes.
    pub(super) fn thumbnail(self) -> Option<&'a [u8]> {
        let first = self.first_directory()?;
        let second = self
            .number(self.number(first, 2)? * ENTRY_SIZE + first + 2, 4)
            .filter(|offset| *offset > 0)?;
        self.bytes(
            self.field(second, THUMBNAIL_START)?,
            self.field(second, THUMBNAIL_LENGTH)?,
        )
    }

    /// The local time at which the photo was taken, such as `2026:07:01 10:30:00`.
    pub(super) fn time(self) -> Option<&'a str> {
        self.text(DATE_TIME_ORIGINAL, 19)
    }

    /// The zone of that time, such as `+02:00`.
    pub(super) fn zone(self) -> Option<&'a str> {
        self.text(OFFSET_TIME_ORIGINAL, 6)
    }

    fn text(self, tag: usize, length: usize) -> Option<&'a str> {
        let directory = self.field(self.first_directory()?, EXIF_DIRECTORY)?;
        str::from_utf8(self.bytes(self.field(directory, tag)?, length)?).ok()
    }

    fn first_directory(self) -> Option<usize> {
        self.number(4, 4)
    }

    /// The number in a field, or the offset of a value that has more than four bytes.
    fn field(self, directory: usize, tag: usize) -> Option<usize> {
        let mut entries =
            (0..self.number(directory, 2)?).map(|index| directory + 2 + index * ENTRY_SIZE);
        let entry = entries.find(|entry| self.number(*entry, 2) == Some(tag))?;
        self.number(
            entry + 8,
            if self.number(entry + 2, 2)? == SHORT {
                2
            } else {
                4
            },
        )
    }

    fn number(self, at: usize, length: usize) -> Option<usize> {
        let bytes = self.bytes(at, length)?.iter();
        let append = |number: usize, byte: &u8| number << 8 | usize::from(*byte);
        Some(if self.0.starts_with(b"MM") {
            bytes.fold(0, append)
        } else {
            bytes.rfold(0, append)
        })
    }

    fn bytes(self, at: usize, length: usize) -> Option<&'a [u8]> {
        self.0.get(at..)?.get(..length)
    }
}
