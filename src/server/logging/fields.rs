//! Limits the length of every field of the log, because many of them contain text from a client.

use std::borrow::Cow;
use std::fmt;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing_subscriber::field::{MakeVisitor, VisitFmt, VisitOutput};

/// The most bytes of a field that are logged. The longest key of an object fits.
const MAX_FIELD: usize = 1024;

/// Returns `text`, or its first [`MAX_FIELD`] bytes and an ellipsis if it is longer.
fn shortened(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_FIELD {
        return text.into();
    }
    let (beginning, _) = text.split_at(text.floor_char_boundary(MAX_FIELD));
    format!("{beginning}…").into()
}

/// Wraps the formatter of fields in the text format, or one of its visitors.
pub(super) struct Shortening<T>(pub(super) T);

impl<T, M: MakeVisitor<T>> MakeVisitor<T> for Shortening<M> {
    type Visitor = Shortening<M::Visitor>;

    fn make_visitor(&self, target: T) -> Self::Visitor {
        Shortening(self.0.make_visitor(target))
    }
}

impl<V: Visit> Visit for Shortening<V> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.record_str(field, &shortened(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.record_u64(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        self.0
            .record_debug(field, &format_args!("{}", shortened(&text)));
    }
}

impl<V: VisitOutput<fmt::Result>> VisitOutput<fmt::Result> for Shortening<V> {
    fn finish(self) -> fmt::Result {
        self.0.finish()
    }
}

impl<V: VisitFmt> VisitFmt for Shortening<V> {
    fn writer(&mut self) -> &mut dyn fmt::Write {
        self.0.writer()
    }
}

/// Shortens the fields of a finished line of JSON. This cannot be done earlier, because the JSON
/// formatter accepts no visitor.
pub(super) fn shorten_json(line: &[u8]) -> Cow<'_, [u8]> {
    if line.len() <= MAX_FIELD {
        return line.into();
    }
    let Ok(mut entry) = serde_json::from_slice(line) else {
        return line.into();
    };
    shorten_value(&mut entry);
    format!("{entry}\n").into_bytes().into()
}

/// Shortens a string, or all strings in an object and in the objects within it.
fn shorten_value(value: &mut Value) {
    if let Value::String(text) = value {
        *text = shortened(text).into_owned();
    } else if let Value::Object(fields) = value {
        for field in fields.values_mut() {
            shorten_value(field);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_field_is_cut_between_characters() {
        assert_eq!(
            shortened(&"€".repeat(MAX_FIELD)),
            "€".repeat(MAX_FIELD / 3) + "…"
        );
        assert_eq!(shortened(&"a".repeat(MAX_FIELD)), "a".repeat(MAX_FIELD));
    }
}
