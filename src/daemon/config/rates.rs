//! The setting `--rate`, which has all limits that count something per second.

use std::ops::RangeInclusive;

use gossip_cdn_schema::size::Size;
use gossip_cdn_server::timeout::CLIENT_RATE;

use super::ConfigError;
use super::limits::within;

/// Default speed of a scrub, for each disk. A guess: it reads 40 TiB in 30 days, at a tenth of a
/// slow disk's speed.
pub(super) const SCRUB_FOR_DISK: u64 = 16 << 20;
const SCRUB_RANGE: RangeInclusive<Size> = Size(1 << 10)..=Size(u64::MAX);
/// Default speed at which a node takes copies over, for each disk. A guess: less than half of a
/// slow disk's speed.
pub(super) const REPAIR_FOR_DISK: u64 = 64 << 20;
/// Default speed at which a node relays for one member. A guess: half of a gigabit link.
const RELAY: u64 = 64 << 20;
/// The speeds that can be demanded of a client. More would cut off honest clients far away.
const MIN_UPLOAD_RANGE: RangeInclusive<Size> = Size(0)..=Size(1 << 20);

/// The values of `--rate`, in bytes per second.
pub(super) struct Rates {
    /// For the whole node; `None` unless it was given.
    pub(super) repair: Option<u64>,
    /// For the whole node; `None` unless it was given.
    pub(super) scrub: Option<u64>,
    pub(super) relay: u64,
    pub(super) min_upload: u64,
    /// In responses per second; `None` unless it was given.
    pub(super) dns: Option<u32>,
}

/// Parses the `KIND=RATE` values of `--rate`. If a kind occurs several times, its last value
/// counts.
pub(super) fn read(values: &[String]) -> Result<Rates, ConfigError> {
    let mut rates = Rates {
        repair: None,
        scrub: None,
        relay: RELAY,
        min_upload: CLIENT_RATE,
        dns: None,
    };
    for text in values {
        let invalid = |why: &str| ConfigError(format!("--rate {text}: {why}"));
        let (kind, value) = text.split_once('=').unwrap_or_default();
        let size = value.parse::<Size>().map_err(|why| invalid(&why));

        match kind {
            "repair" => rates.repair = Some(size?.0),
            "scrub" => rates.scrub = Some(within("--rate scrub", size?, SCRUB_RANGE)?.0),
            "relay" => rates.relay = size?.0,
            "min-upload" => {
                rates.min_upload = within("--rate min-upload", size?, MIN_UPLOAD_RANGE)?.0;
            }
            "dns" => match value.parse() {
                Ok(responses) => rates.dns = Some(responses),
                Err(_) => return Err(invalid("give a number of responses")),
            },
            _ => {
                return Err(invalid(
                    "write KIND=RATE, where KIND is repair, scrub, relay, min-upload or dns",
                ));
            }
        }
    }
    Ok(rates)
}
