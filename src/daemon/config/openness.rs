//! The values of `--open` and `--old-blobs`.

use std::str::FromStr;

use clap::ValueEnum;
use serde::Deserialize;

/// The value of `--open`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Openness {
    /// `false`: other settings decide whether the node is open, but never to public addresses.
    NotAsked,
    /// `local`: the node is open to members, private addresses and its own subnets.
    Local,
    /// `true`, or no value: the node is open to public addresses too.
    Public,
}

impl FromStr for Openness {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text {
            "false" => Ok(Self::NotAsked),
            "local" => Ok(Self::Local),
            "true" => Ok(Self::Public),
            _ => Err("expected local, true, false, or no value"),
        }
    }
}

/// What becomes of the blobs outside buckets when their open network is locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OldBlobs {
    /// Anybody can still read them
    Public,
    /// They need a key
    Private,
}
