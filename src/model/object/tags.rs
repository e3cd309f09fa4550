//! The limits of tags, which are those of S3.

use super::{Tags, has_forbidden_character};

/// Most characters of a tag's key.
const MAX_KEY: usize = 128;
/// Most characters of a tag's value.
const MAX_VALUE: usize = 256;

impl Tags {
    /// Most tags of an object.
    pub const MAX_OF_OBJECT: usize = 10;
    /// Most tags of a bucket.
    pub const MAX_OF_BUCKET: usize = 50;

    /// Collects keys and values. Fails if there are more than `max_count`, if a key is empty or
    /// repeated, or if a text is not allowed. The error is a message for the client.
    pub fn checked(
        pairs: impl IntoIterator<Item = (String, String)>,
        max_count: usize,
    ) -> Result<Self, String> {
        let mut tags = Self::default();
        for (key, value) in pairs {
            if tags.0.len() == max_count {
                return Err(format!("There may be at most {max_count} tags."));
            }
            let is_valid = !key.is_empty() && fits(&key, MAX_KEY) && fits(&value, MAX_VALUE);
            if !is_valid || tags.0.contains_key(&key) {
                return Err(format!(
                    "A tag has a unique key of 1 to {MAX_KEY} characters, and a value of at most \
                     {MAX_VALUE}. Neither may have a control character, U+FFFE or U+FFFF."
                ));
            }
            tags.0.insert(key, value);
        }
        Ok(tags)
    }
}

/// Returns whether a text has at most `max_length` characters, and no control character or other
/// forbidden one.
fn fits(text: &str, max_length: usize) -> bool {
    text.chars().count() <= max_length
        && !text.contains(char::is_control)
        && !has_forbidden_character(text, b"")
}
