//! Parsers and formatters for HTTP header fields and query parameters. They do no I/O.

pub(crate) mod accept;
pub(crate) mod byteranges;
pub(crate) mod digests;
pub(crate) mod disposition;
pub(crate) mod flags;
