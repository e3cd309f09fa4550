//! The setting `--rate`, which has all limits that count something per second.

use std::ops::RangeInclusive;

use gossip_cdn_schema::size::Size;
use gossip_cdn_server::timeout::CLIENT_RATE;

use super::ConfigError;
use super::limits::within;

/// Default speed of a scrub. A guess: it reads 40 TiB in 30 days, at a tenth of a slow disk's
/// speed.
const SCRUB: u64 = 16 << 20;
const SCRUB_RANGE: RangeInclusive<Size> = Size(1 << 10)..=Size(u64::MAX);
/// Default speed at which a node takes copies over, and at which it relays for one member. A guess:
/// half of a gigabit link.
const TRANSFER: u64 = 64 << 20;
/// The speeds that can be demanded of a client. More would cut off honest clients far away.
const MIN_UPLOAD_RANGE: RangeInclusive<Size> = Size(0)..=Size(1 << 20);

/// The values of `--rate`, in bytes per second.
pub(super) struct Rates {
    pub(super) repair: u64,
    pub(super) scrub: u64,
    pub(super) relay: u64,
    pub(super) min_upload: u64,
    /// In responses per second; `None` unless it was given.
    pub(super) dns: Option<u32>,
}

/// Parses the `KIND=RATE` values of `--rate`. If a kind occurs several times, its last value
/// counts.
pub(super) fn read(values: &[String]) -> Result<Rates, ConfigError> {
    let mut rates = Rates {
        repair: TRANSFER,
        scrub: SCRUB,
        relay: TRANSFER,
        min_upload: CLIENT_RATE,
        dns: None,
    };
    for text in values {
        let invalid = |why: &str| ConfigError(format!("--rate {text}: {why}"));
        let (kind, value) = text.split_once('=').unwrap_or_default();
        let size = value.parse::<Size>().map_err(|why| invalid(&why));

        match kind {
            "repair" => rates.repair = size?.0,
            "scrub" => rates.scrub = within("--rate scrub", size?, SCRUB_RANGE)?.0,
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
