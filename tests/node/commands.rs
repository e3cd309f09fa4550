//! Tests the command-line interface against whole nodes.

pub(crate) mod cli;
mod cli_access;
mod cli_buckets;
mod cli_copies;
mod cli_downloads;
mod cli_files;
mod cli_habits;
mod cli_inspection;
mod cli_messages;
mod cli_trash;
mod cli_uploads;
mod cli_usage;
mod demo;
mod library;
pub(crate) mod middleman;
mod start;
