//! The error for an invalid setting of a site, and the parser of the settings that are durations.

use std::fmt;
use std::time::Duration;

use gossip_cdn_schema::time::Span;

/// The longest duration in a site.
const MAX_DURATION: Duration = Duration::from_hours(24 * 3650);

/// What is wrong with a site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteError {
    /// The keys and positions that lead to the setting, such as `rules`, `2` and `origin`.
    pub(crate) place: Vec<String>,
    pub(crate) why: String,
}

impl SiteError {
    pub(crate) fn new(setting: &str, why: impl Into<String>) -> Self {
        Self {
            place: vec![setting.to_owned()],
            why: why.into(),
        }
    }

    /// Records that the setting is inside an entry of a section, such as entry 2 of `rules`.
    pub(crate) fn within(self, section: &str, entry: impl ToString) -> Self {
        let mut place = vec![section.to_owned(), entry.to_string()];
        place.extend(self.place);
        Self { place, ..self }
    }
}

impl fmt::Display for SiteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let setting = self.place.last().map_or("", String::as_str);
        write!(f, "{setting}: {}", self.why)
    }
}

/// Parses the optional value of `setting` as a duration in whole seconds.
pub(crate) fn parse_duration(
    setting: &str,
    text: Option<&str>,
) -> Result<Option<Duration>, SiteError> {
    let Some(text) = text else { return Ok(None) };
    let Span(duration) = text
        .parse()
        .map_err(|why: String| SiteError::new(setting, why))?;
    if duration > MAX_DURATION || duration.subsec_nanos() > 0 {
        return Err(SiteError::new(
            setting,
            "use whole seconds, and at most ten years",
        ));
    }
    Ok(Some(duration))
}
