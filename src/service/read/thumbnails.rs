//! Finds a small picture that stands for a file in a gallery (proposal 0051).
//!
//! 1. A node never decodes a picture. It returns what the uploader has made, what the camera has
//!    put into a JPEG, or a small picture itself.
//! 2. An uploader's thumbnail is part of the object's record. So it has the rights of that version,
//!    and ends with it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::model::object::{MAX_THUMBNAIL_HEADER, Object, THUMBNAIL_HEADERS};
use gossip_cdn_schema::headers::{SMALL_PICTURE, essence};

use super::Found;
use super::exif::Exif;
use crate::auth::Principal;
use crate::{Error, Service};

/// How much of a JPEG is searched. Its Exif segment has at most 64 KiB, and comes first or after a
/// short one.
pub(super) const JPEG_HEAD: u64 = 80 << 10;
const JPEG: &str = "image/jpeg";
/// The first bytes of every JPEG: the marker "start of image".
const JPEG_START: &[u8] = b"\xff\xd8";
/// The types of pictures that all browsers show.
pub const PICTURES: [&str; 7] = [
    JPEG,
    "image/png",
    "image/webp",
    "image/gif",
    "image/avif",
    "image/bmp",
    "image/svg+xml",
];

/// A small picture.
#[derive(Debug, PartialEq, Eq)]
pub struct Thumbnail {
    /// One of [`PICTURES`].
    pub media_type: &'static str,
    /// Its bytes, which come from an uploader and are not checked.
    pub bytes: Vec<u8>,
}

impl Service {
    /// Returns the thumbnail of a version: the one that was uploaded with it, the file itself if it
    /// is a small picture, or the one embedded in a JPEG. The caller has checked that `reader` may
    /// read the blob.
    pub async fn thumbnail(
        &self,
        reader: &Principal,
        found: Found,
    ) -> Result<Option<Thumbnail>, Error> {
        self.authorize_version(reader, &found)?;
        if let Some(thumbnail) = found.payload.object().and_then(thumbnail_of) {
            return Ok(Some(thumbnail));
        }

        let declared_type = essence(&found.payload.media_type);
        let Some(media_type) = PICTURES
            .into_iter()
            .find(|picture| *picture == declared_type)
        else {
            return Ok(None);
        };
        let size = found.payload.size;
        let is_small = size <= SMALL_PICTURE;
        if !is_small && media_type != JPEG {
            return Ok(None);
        }

        let head = self.read_bytes(found, 0..size.min(JPEG_HEAD)).await?;
        let picture = if is_small {
            Some(head)
        } else {
            embedded_in(&head)
        };
        Ok(picture.map(|bytes| Thumbnail { media_type, bytes }))
    }
}

/// Decodes the thumbnail that was uploaded with an object, in base64 that may be split over several
/// headers. Returns `None` if there is none, or if it is not valid.
pub(crate) fn thumbnail_of(object: &Object) -> Option<Thumbnail> {
    let mut encoded = String::new();
    for name in THUMBNAIL_HEADERS {
        if let Some(value) = object.headers.get(name) {
            if value.len() > MAX_THUMBNAIL_HEADER {
                return None;
            }
            encoded.push_str(value);
        }
    }
    let bytes = STANDARD.decode(encoded).ok()?;
    let media_type = sniff_media_type(&bytes)?;
    Some(Thumbnail { media_type, bytes })
}

/// Recognizes a JPEG, PNG or WebP picture by its first bytes.
fn sniff_media_type(bytes: &[u8]) -> Option<&'static str> {
    if bytes.starts_with(b"\xff\xd8\xff") {
        Some(JPEG)
    } else if bytes.starts_with(b"\x89PNG") {
        Some("image/png")
    } else if bytes.starts_with(b"RIFF") && matches!(bytes.get(8..12), Some(b"WEBP")) {
        Some("image/webp")
    } else {
        None
    }
}

/// Extracts the thumbnail from the Exif segment of a JPEG. Cameras store it unrotated, so the
/// photo's orientation is added to it.
fn embedded_in(jpeg: &[u8]) -> Option<Vec<u8>> {
    let exif = Exif::find(jpeg)?;
    let segments = exif.thumbnail()?.strip_prefix(JPEG_START)?;
    let orientation = exif
        .orientation()
        .and_then(|number| number.try_into().ok())
        .unwrap_or(1); // In Exif, 1 means upright.
    Some([JPEG_START, &orientation_segment(orientation), segments].concat())
}

/// Builds a JPEG segment (APP1) with Exif data whose only field is the orientation.
fn orientation_segment(orientation: u8) -> Vec<u8> {
    let marker_and_length: &[u8] = b"\xff\xe1\0\x22";
    let label = b"Exif\0\0";
    let tiff_header = b"MM\0\x2a\0\0\0\x08";
    let entry_count = [0, 1];
    // The tag 0x0112, the type SHORT (3), one value, and that value.
    let entry = [0x01, 0x12, 0, 3, 0, 0, 0, 1, 0, orientation, 0, 0];
    let no_next_directory = [0; 4];
    [
        marker_and_length,
        label,
        tiff_header,
        &entry_count,
        &entry,
        &no_next_directory,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use exif::experimental::Writer;
    use exif::{Field, Value};
    use exif::{In, Tag};

    use super::*;

    /// The beginning of a photo that must be turned by 90 degrees, with that thumbnail.
    fn photo(thumbnail: Option<&[u8]>) -> Vec<u8> {
        let orientation = Field {
            tag: Tag::Orientation,
            ifd_num: In::PRIMARY,
            value: Value::Short(vec![6]),
        };
        let mut writer = Writer::new();
        let mut tiff = Cursor::new(Vec::new());
        writer.push_field(&orientation);
        thumbnail.inspect(|jpeg| writer.set_jpeg(jpeg, In::THUMBNAIL));
        writer.write(&mut tiff, true).unwrap();
        let length = u16::try_from(tiff.get_ref().len() + 8)
            .unwrap()
            .to_be_bytes();
        [
            JPEG_START,
            b"\xff\xe1",
            &length,
            b"Exif\0\0",
            tiff.get_ref(),
        ]
        .concat()
    }

    #[test]
    fn an_embedded_thumbnail_gets_the_orientation_of_its_photo() {
        let thumbnail = embedded_in(&photo(Some(b"\xff\xd8\xff\xd9"))).unwrap();
        let exif = exif::Reader::new()
            .read_from_container(&mut Cursor::new(&thumbnail))
            .unwrap();
        assert_eq!(
            exif.get_field(Tag::Orientation, In::PRIMARY)
                .unwrap()
                .value
                .get_uint(0),
            Some(6)
        );
        assert!(thumbnail.ends_with(b"\xff\xd9"));
    }

    #[test]
    fn a_photo_that_is_cut_off_or_has_no_jpeg_inside_has_no_thumbnail() {
        let whole = photo(Some(b"\xff\xd8\xff\xd9"));
        assert!((0..whole.len()).all(|length| embedded_in(&whole[..length]).is_none()));
        assert_eq!(
            [photo(None), photo(Some(b"<html>"))].map(|photo| embedded_in(&photo)),
            [None, None]
        );
    }
}
