//! Makes the thumbnail that goes with the upload of a picture. A node never decodes pictures itself
//! (proposal 0051).
//!
//! A thumbnail is a square from the middle of the upright picture, on white, as a JPEG without the
//! picture's metadata. The console makes the same in `web/files/thumbnail.js`.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_model::object::{MAX_THUMBNAIL, MAX_THUMBNAIL_HEADER, THUMBNAIL_HEADERS};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_schema::headers::SMALL_PICTURE;
use image::codecs::jpeg::JpegEncoder;
use image::imageops::{overlay, thumbnail};
use image::{
    DynamicImage, ImageDecoder as _, ImageFormat, ImageReader, ImageResult, Limits, Rgba, RgbaImage,
};

/// The sides in pixels and the qualities that are tried in turn, until the thumbnail is small
/// enough.
const ATTEMPTS: [(u32, u8); 5] = [(400, 65), (400, 40), (360, 30), (280, 30), (140, 30)];
/// The maximum size of a decoded picture, in bytes. A photo of 100 megapixels fits.
const MAX_DECODED: u64 = 320 << 20;

/// Makes a thumbnail of the file at `path`, and returns the headers that carry it in Base64.
/// Returns no headers if the file needs no thumbnail, or is not a JPEG, PNG or WebP.
pub(super) async fn headers(path: PathBuf) -> ImageResult<Vec<(&'static str, String)>> {
    let task = spawn_blocking(move || {
        if needs_thumbnail(&path) {
            encode(&square_of(&path)?)
        } else {
            Ok(None)
        }
    });
    let Some(jpeg) = task.await.map_err(io::Error::other)?? else {
        return Ok(Vec::new());
    };

    // The thumbnail is split over several headers. Base64 needs 4 characters for 3 bytes.
    let bytes_per_header = MAX_THUMBNAIL_HEADER / 4 * 3;
    let values = jpeg
        .chunks(bytes_per_header)
        .map(|chunk| STANDARD.encode(chunk));
    Ok(THUMBNAIL_HEADERS.into_iter().zip(values).collect())
}

/// Returns whether `path` is a picture that is too large to serve as its own thumbnail. Returns
/// false for a pipe, which only the upload may read.
fn needs_thumbnail(path: &Path) -> bool {
    let is_picture = ImageFormat::from_path(path).is_ok_and(|format| format.reading_enabled());
    is_picture
        && path
            .metadata()
            .is_ok_and(|metadata| metadata.is_file() && metadata.len() > SMALL_PICTURE)
}

/// Decodes the picture at `path`, and returns the largest square in its middle: upright, on a white
/// background, and scaled to the largest size of a thumbnail.
fn square_of(path: &Path) -> ImageResult<DynamicImage> {
    let mut decoder = ImageReader::open(path)?
        .with_guessed_format()?
        .into_decoder()?;
    // Refuse a picture that would need too much memory, before decoding it.
    let mut limits = Limits::default();
    limits.max_alloc = Some(MAX_DECODED);
    limits.reserve(decoder.total_bytes())?;
    let orientation = decoder.orientation()?;
    let picture = DynamicImage::from_decoder(decoder)?;

    let shorter_side = picture.width().min(picture.height());
    let left = (picture.width() - shorter_side) / 2;
    let top = (picture.height() - shorter_side) / 2;
    let middle = picture.crop_imm(left, top, shorter_side, shorter_side);

    let (side, _) = ATTEMPTS[0];
    let scaled = middle.thumbnail_exact(side, side).into_rgba8();
    let white = Rgba([u8::MAX; 4]);
    let mut canvas = RgbaImage::from_pixel(side, side, white);
    overlay(&mut canvas, &scaled, 0, 0);

    let mut square = DynamicImage::from(canvas);
    square.apply_orientation(orientation);
    Ok(square)
}

/// Encodes `square` as a JPEG, with the best size and quality in [`ATTEMPTS`] at which a node
/// accepts it. Returns `None` if every attempt is too large.
fn encode(square: &DynamicImage) -> ImageResult<Option<Vec<u8>>> {
    let square = square.to_rgb8();
    for (side, quality) in ATTEMPTS {
        let mut jpeg = Vec::new();
        JpegEncoder::new_with_quality(&mut jpeg, quality)
            .encode_image(&thumbnail(&square, side, side))?;
        if jpeg.len() <= MAX_THUMBNAIL {
            return Ok(Some(jpeg));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use image::codecs::png::PngEncoder;
    use image::{ExtendedColorType, GenericImageView as _, ImageEncoder as _};

    use super::*;

    /// Exif data with one field: the picture must be turned clockwise by 90 degrees.
    const TURNED: &[u8] = b"MM\0\x2a\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x06\0\0\0\0\0\0";

    /// The thumbnail of a PNG of 600 by 300 pixels.
    fn thumbnail_of(exif: &[u8], pixel: impl Fn(u32, u32) -> [u8; 4]) -> DynamicImage {
        let file = tempfile::NamedTempFile::with_suffix(".png").unwrap();
        let mut encoder = PngEncoder::new(file.as_file());
        encoder.set_exif_metadata(exif.to_vec()).unwrap();
        encoder
            .write_image(
                &RgbaImage::from_fn(600, 300, |x, y| Rgba(pixel(x, y))),
                600,
                300,
                ExtendedColorType::Rgba8,
            )
            .unwrap();
        image::load_from_memory(&encode(&square_of(file.path()).unwrap()).unwrap().unwrap())
            .unwrap()
    }

    #[test]
    fn a_thumbnail_is_the_upright_middle_of_its_picture_on_white() {
        // The margins are red. The middle is blue on the left, and transparent on the right.
        let pixel = |x, _| match x {
            150..300 => [0, 0, 255, 255],
            300..450 => [0; 4],
            _ => [255, 0, 0, 255],
        };
        let square = thumbnail_of(TURNED, pixel);
        let colour = |x, y| square.get_pixel(x, y).0.map(|channel| channel > 127);
        assert_eq!(square.dimensions(), (400, 400));
        assert_eq!(
            [colour(5, 5), colour(395, 5)],
            [[false, false, true, true]; 2]
        );
        assert_eq!([colour(5, 395), colour(395, 395)], [[true; 4]; 2]);
    }

    #[test]
    fn a_picture_that_does_not_compress_gets_a_smaller_thumbnail() {
        let noise = |x: u32, y: u32| {
            let [red, green, blue, ..] =
                *blake3::hash(&[(x / 3).to_le_bytes(), (y / 3).to_le_bytes()].concat()).as_bytes();
            [red, green, blue, 255]
        };
        assert!(thumbnail_of(b"", noise).width() < 400);
    }
}
