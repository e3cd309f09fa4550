//! Tests the command-line interface against real nodes.

pub(crate) mod cli;
mod cli_access;
mod cli_buckets;
mod cli_files;
mod cli_messages;
mod demo;
mod library;
pub(crate) mod middleman;
mod start;
