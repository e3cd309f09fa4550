//! Places on Earth, and the database that knows those of addresses.

use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;

use maxminddb::{LookupResult, Reader, WithinOptions, path};
use serde::{Deserialize, Serialize};

/// A database must have coordinates for one of its first so many networks.
const SAMPLE: usize = 1000;

/// A place, written as `LATITUDE,LONGITUDE` in degrees.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Location {
    latitude: f64,
    longitude: f64,
}

// Neither number can be NaN.
impl Eq for Location {}

impl Location {
    fn new(latitude: f64, longitude: f64) -> Option<Self> {
        (latitude.abs() <= 90.0 && longitude.abs() <= 180.0).then_some(Self {
            latitude,
            longitude,
        })
    }

    /// A number that grows with the great-circle distance: the haversine of the central angle.
    pub(crate) fn remoteness(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        haversine(self.latitude - other.latitude)
            + narrowing * haversine(self.longitude - other.longitude)
    }
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(latitude, longitude): (&str, &str)| {
            Self::new(
                latitude.trim().parse().ok()?,
                longitude.trim().parse().ok()?,
            )
        };
        text.split_once(',')
            .and_then(parse)
            .ok_or("expected a latitude and a longitude in degrees, such as 40.7,-74.0")
    }
}

/// A database in the MaxMind DB format, in memory.
pub(crate) struct Geography(Reader<Vec<u8>>);

impl Geography {
    /// Reads the file. Blocks.
    pub(crate) fn open(file: &Path) -> Result<Self, String> {
        let reader = Reader::open_readfile(file).map_err(|error| error.to_string())?;
        let networks = reader
            .networks(WithinOptions::default())
            .map_err(|error| error.to_string())?;
        if !networks
            .take(SAMPLE)
            .flatten()
            .any(|found| location_in(&found).is_some())
        {
            return Err("it has no coordinates; use a database of cities".to_owned());
        }
        Ok(Self(reader))
    }

    /// Where an address is, and the length of the prefix for which that answer holds.
    pub(crate) fn locate(&self, address: IpAddr) -> (Option<Location>, u8) {
        let Ok(found) = self.0.lookup(address) else {
            return (None, 0);
        };
        (
            location_in(&found),
            found.network().map_or(0, |network| network.prefix()),
        )
    }
}

fn location_in(found: &LookupResult<'_, Vec<u8>>) -> Option<Location> {
    let degrees = |name: &str| found.decode_path(&path!["location", name]).ok()?;
    Location::new(degrees("latitude")?, degrees("longitude")?)
}
