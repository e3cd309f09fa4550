//! The setting `--rate`, which has all limits that count something per second.

use gossip_cdn_schema::size::Size;
use gossip_cdn_server::timeout::CLIENT_RATE;

use super::{ConfigError, NodeArgs, within};

/// Default speed of a scrub. A guess: it reads 40 TiB in 30 days, at a tenth of a slow disk's
/// speed.
const SCRUB: u64 = 16 << 20;
const SCRUB_LEAST: Size = Size(1 << 10);
/// Default speed at which a node takes copies over, and at which it relays for one member. A guess:
/// half of a gigabit link.
const TRANSFER: u64 = 64 << 20;
/// Highest speed that can be demanded of a client. More would cut off honest clients far away.
const MIN_UPLOAD_MOST: Size = Size(1 << 20);

/// In bytes per second.
pub(super) struct Rates {
    pub(super) repair: u64,
    pub(super) scrub: u64,
    pub(super) relay: u64,
    pub(super) min_upload: u64,
    /// In responses per second; `None` unless it was given.
    pub(super) dns: Option<u32>,
}

/// A flag replaces only the rate of its kind in the file.
pub(super) fn read(flags: &NodeArgs, file: &NodeArgs) -> Result<Rates, ConfigError> {
    let mut rates = Rates {
        repair: TRANSFER,
        scrub: SCRUB,
        relay: TRANSFER,
        min_upload: CLIENT_RATE,
        dns: None,
    };
    for text in file.rate.iter().chain(&flags.rate) {
        let bad = |why: &str| ConfigError(format!("--rate {text}: {why}"));
        let (kind, value) = text.split_once('=').unwrap_or_default();
        let size = || value.parse::<Size>().map_err(|why| bad(&why));
        match kind {
            "repair" => rates.repair = size()?.0,
            "scrub" => {
                rates.scrub = within("--rate scrub", size()?, SCRUB_LEAST, Size(u64::MAX))?.0
            }
            "relay" => rates.relay = size()?.0,
            "min-upload" => {
                rates.min_upload = within("--rate min-upload", size()?, Size(0), MIN_UPLOAD_MOST)?.0
            }
            "dns" => {
                rates.dns = Some(
                    value
                        .parse()
                        .map_err(|_| bad("give a number of responses"))?,
                )
            }
            _ => {
                return Err(bad(
                    "write KIND=RATE, where KIND is repair, scrub, relay, min-upload or dns",
                ));
            }
        }
    }
    Ok(rates)
}
