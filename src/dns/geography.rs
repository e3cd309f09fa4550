//! Places on Earth, and the database that locates IP addresses.

use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;

use maxminddb::{LookupResult, Reader, WithinOptions, path};
use serde::{Deserialize, Serialize};

/// A database must have coordinates for at least one of this many networks at its start.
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
    /// Returns `None` unless both coordinates are within their ranges.
    fn new(latitude: f64, longitude: f64) -> Option<Self> {
        let is_valid = latitude.abs() <= 90.0 && longitude.abs() <= 180.0;
        is_valid.then_some(Self {
            latitude,
            longitude,
        })
    }

    /// Returns a number that grows with the great-circle distance to `other`: the haversine of the
    /// central angle. It is good only for comparing distances.
    pub(crate) fn remoteness(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let longitude_scale = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        haversine(self.latitude - other.latitude)
            + longitude_scale * haversine(self.longitude - other.longitude)
    }
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let usage = "expected a latitude and a longitude in degrees, such as 40.7,-74.0";
        let (latitude, longitude) = text.split_once(',').ok_or(usage)?;
        let latitude = latitude.trim().parse().map_err(|_| usage)?;
        let longitude = longitude.trim().parse().map_err(|_| usage)?;
        Self::new(latitude, longitude).ok_or(usage)
    }
}

/// A database in the MaxMind DB format, in memory.
pub(crate) struct Geography(Reader<Vec<u8>>);

impl Geography {
    /// Reads a database into memory, and checks that it has coordinates. Blocks.
    pub(crate) fn open(file: &Path) -> Result<Self, String> {
        let reader = Reader::open_readfile(file).map_err(|error| error.to_string())?;
        let networks = reader
            .networks(WithinOptions::default())
            .map_err(|error| error.to_string())?;
        let has_coordinates = networks
            .take(SAMPLE)
            .filter_map(Result::ok)
            .any(|record| location_in(&record).is_some());
        if !has_coordinates {
            return Err("it has no coordinates; use a database of cities".to_owned());
        }
        Ok(Self(reader))
    }

    /// Returns the location of an address, if it is known, and the length of the network prefix for
    /// which that answer holds.
    pub(crate) fn locate(&self, address: IpAddr) -> (Option<Location>, u8) {
        let Ok(record) = self.0.lookup(address) else {
            return (None, 0);
        };
        let prefix_length = record.network().map_or(0, |network| network.prefix());
        (location_in(&record), prefix_length)
    }
}

/// Reads the coordinates in a record of the database.
fn location_in(record: &LookupResult<'_, Vec<u8>>) -> Option<Location> {
    let degrees = |name: &str| record.decode_path(&path!["location", name]).ok()?;
    Location::new(degrees("latitude")?, degrees("longitude")?)
}
