//! Parsers and formatters for HTTP header fields. They do no I/O.

pub(crate) mod accept;
pub(crate) mod byteranges;
pub(crate) mod digests;
pub(crate) mod disposition;
