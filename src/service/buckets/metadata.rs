//! Extracts an object's metadata from the headers of its upload. These headers are stored and
//! returned on download.

use gossip_cdn_protocol::model::object::{
    MAX_THUMBNAIL_HEADER, Object, ObjectError, THUMBNAIL_HEADERS, is_kept_header,
};

use crate::Error;
use crate::read::thumbnails::thumbnail_of;

/// Builds the metadata of the object that an upload writes. `headers` are the request's headers,
/// with their names in lowercase.
///
/// Repeated headers are joined with commas (RFC 9110 section 5.3). Fails if a stored header is not
/// UTF-8, or if the bucket name, the key or the headers break a limit.
pub fn describe<'a>(
    bucket: &str,
    key: &str,
    headers: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> Result<Object, Error> {
    let mut object = Object::new(bucket, key);
    for (name, value) in headers.filter(|(name, _)| is_kept_header(name)) {
        let value = str::from_utf8(value).map_err(|_| Error::Object(ObjectError::Header))?;
        object
            .headers
            .entry(name.to_owned())
            .and_modify(|joined| joined.extend([", ", value]))
            .or_insert_with(|| value.to_owned());
    }

    let has_thumbnail = THUMBNAIL_HEADERS
        .iter()
        .any(|name| object.headers.contains_key(*name));
    if has_thumbnail && thumbnail_of(&object).is_none() {
        let why = format!(
            "A thumbnail must be a JPEG, PNG or WebP picture in base64, with at most \
             {MAX_THUMBNAIL_HEADER} characters in each header."
        );
        return Err(Error::Invalid("bad-thumbnail", why));
    }
    object.validate().map_err(Error::Object)?;
    Ok(object)
}

/// Returns the stored headers that a download sends: all except those of the thumbnail.
pub fn served_headers(object: &Object) -> impl Iterator<Item = (&str, &str)> {
    object
        .headers
        .iter()
        .filter(|(name, _)| !THUMBNAIL_HEADERS.contains(&name.as_str()))
        .map(|(name, value)| (name.as_str(), value.as_str()))
}
