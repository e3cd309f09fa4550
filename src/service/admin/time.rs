//! The operator's confirmation of a time that is in doubt (proposal 0057).

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::io::ConfirmTimeError;
use gossip_cdn_schema::status::TimeConfirmation;
use gossip_cdn_schema::time::rfc3339;

use crate::{Error, Service};

impl Service {
    /// Accepts the operator's confirmation that the time is `stated`, so that this node no longer
    /// doubts the network's time. Fails, and changes nothing, if the voters disagree or have
    /// another time.
    pub async fn confirm_time(&self, stated: WallTime) -> Result<TimeConfirmation, Error> {
        match self.driver.confirm_time(stated).await {
            Ok(was_doubted) => {
                tracing::info!(
                    time = rfc3339(stated),
                    was_doubted,
                    "the operator has confirmed the time"
                );
                Ok(TimeConfirmation { was_doubted })
            }
            Err(ConfirmTimeError::OtherTime(time)) => {
                let detail = format!(
                    "Files would expire and locks would end as if it were {}, but you have stated \
                     {}. Nothing was changed. Correct the clock that is wrong.",
                    rfc3339(time),
                    rfc3339(stated)
                );
                Err(Error::Conflict("other-time", detail))
            }
            Err(ConfirmTimeError::NoAgreement) => {
                let detail = "The clocks of the running nodes disagree, or too few voters answer. \
                              Nothing was changed. Run `gossip-cdn doctor`, and correct the wrong \
                              clock or stop its node.";
                Err(Error::Conflict("clocks-disagree", detail.to_owned()))
            }
            Err(ConfirmTimeError::Stopped) => Err(Error::Stopped),
        }
    }
}
