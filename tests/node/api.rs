//! Tests a node's HTTP API: uploads, downloads, listings, buckets and websites.

mod albums;
mod bad_input;
mod conditional;
mod curl;
mod disposition;
mod download;
mod events;
pub(crate) mod expected;
mod keys;
mod links;
mod lists;
mod openapi;
mod page;
mod preconditions;
mod ranges;
mod readers;
mod replace;
mod service;
mod sites;
mod thumbnails;
mod upload_answers;
mod upload_names;
mod uploads;
mod writers;
