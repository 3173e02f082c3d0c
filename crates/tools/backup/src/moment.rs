//! Times of a backup, in milliseconds and always in UTC. Also parses the times and durations that users type.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::fmt::friendly::SpanParser;
use jiff::{SignedDuration, SpanRelativeTo};
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, PrimitiveDateTime, UtcOffset};

use crate::error::Error;

/// Rounds a number of seconds that has no exact binary form.
const HALF_MILLISECOND: Duration = Duration::from_micros(500);
/// The length of a year in a duration: 365.25 days.
const YEAR_SECONDS: i64 = 31_557_600;
/// The length of a month in a duration: 30.44 days.
const MONTH_SECONDS: i64 = 2_630_016;

/// Milliseconds since 1970 in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub i64);

impl Moment {
    /// The time on the clock of this machine.
    #[must_use]
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Self(since.map_or(0, milliseconds))
    }

    /// Parses a time that a user typed or a command printed: `2026-12-21T09:37:00Z`, `10:37+01:00` (today), `10m`,
    /// `10 minutes ago`, `@1797845820`, or the form in file names. `local_offset` returns how many seconds the machine's
    /// zone is ahead of UTC at a time.
    ///
    /// # Errors
    /// The text has none of these forms, or it has no zone and the machine is not in UTC.
    pub fn parse(text: &str, now: Self, local_offset: impl Fn(Self) -> i64) -> Result<Self, Error> {
        let text = text.trim();
        let upper = text.to_ascii_uppercase();
        let span = upper
            .strip_suffix("AGO")
            .map_or(text, |rest| &text[..rest.len()]);
        let ago = parse_span(span.trim_start_matches('-')).ok();
        let found = (ago.map(|ago| now.before(ago)))
            .or_else(|| Self::from_compact(&upper))
            .or_else(|| Self::from_unix(text.strip_prefix('@')?));
        if let Some(found) = found {
            return Ok(found);
        }
        let (at, has_zone) = Self::from_calendar(&upper, now).ok_or_else(|| {
            Error::Time(format!(
                "{text:?} is not a time: write 2026-12-21T09:37:00Z, \"2026-12-21 09:37 UTC\", 10:37+01:00 (today), \"10 minutes ago\" or now; a zone is UTC or an offset such as +01:00"
            ))
        })?;
        let minutes = local_offset(at) / 60;
        if has_zone || minutes == 0 {
            return Ok(at);
        }
        let sign = if minutes < 0 { '-' } else { '+' };
        let (hours, minutes) = (minutes.abs() / 60, minutes.abs() % 60);
        Err(Error::Time(format!(
            "{text:?} has no zone, and this machine is not in UTC: write \"{text} {sign}{hours:02}:{minutes:02}\" for local time, or \"{text} UTC\""
        )))
    }

    /// Parses seconds since 1970, as in the metrics.
    fn from_unix(text: &str) -> Option<Self> {
        let since = Duration::try_from_secs_f64(text.parse().ok()?).ok()?;
        Some(Self(milliseconds(since.checked_add(HALF_MILLISECOND)?)))
    }

    /// Parses a date, a time of day, or both, and an optional zone. The text is in upper case. Also returns whether it has
    /// a zone.
    fn from_calendar(text: &str, now: Self) -> Option<(Self, bool)> {
        let (date, rest) = match text.split_at_checked("2026-12-21".len()) {
            Some((date, rest)) if date.as_bytes()[4] == b'-' && !date.contains(':') => {
                (Some(date), rest.trim_start_matches(['T', ' ']))
            }
            _ => (None, text),
        };
        let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ':' || c == '.');
        let clock = &rest[..rest.len() - zone.len()];
        let offset = parse_zone(zone)?;
        let clock = match clock.split_once(':') {
            None if clock.is_empty() && date.is_some() => "00:00:00".to_owned(),
            None => return None,
            Some((hour, rest)) if rest.contains(':') => format!("{hour:0>2}:{rest}"),
            Some((hour, minute)) => format!("{hour:0>2}:{minute}:00"),
        };
        let today = now.utc().checked_to_offset(offset)?.date().to_string();
        let full = format!("{}T{clock}Z", date.unwrap_or(&today));
        let parsed = OffsetDateTime::parse(&full, &Rfc3339).ok()?;
        Some((Self::of(parsed.replace_offset(offset)), !zone.is_empty()))
    }

    /// The form for people, such as `2026-12-21 09:37:00 UTC`. It has milliseconds unless they are zero.
    #[must_use]
    pub fn with_zone(self) -> String {
        let at = self.utc();
        let (hour, minute, second, millisecond) = at.to_hms_milli();
        let fraction = match millisecond {
            0 => String::new(),
            _ => format!(".{millisecond:03}"),
        };
        format!(
            "{} {hour:02}:{minute:02}:{second:02}{fraction} UTC",
            at.date()
        )
    }

    /// The moment `span` earlier.
    #[must_use]
    pub fn before(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(milliseconds(span)))
    }

    /// The moment `span` later.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(milliseconds(span)))
    }

    /// The time since `earlier`; zero if that is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        let difference = self.0.saturating_sub(earlier.0);
        Duration::from_millis(u64::try_from(difference).unwrap_or(0))
    }

    /// The form in file names, such as `20261221T093700123Z`. It sorts like the time.
    pub(crate) fn compact(self) -> String {
        let at = self.utc();
        format!(
            "{:04}{:02}{:02}T{:02}{:02}{:02}{:03}Z",
            at.year(),
            u8::from(at.month()),
            at.day(),
            at.hour(),
            at.minute(),
            at.second(),
            at.millisecond()
        )
    }

    /// Parses the form in file names.
    pub(crate) fn from_compact(text: &str) -> Option<Self> {
        let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
        if date.len() != 8 || time.len() != 9 || !text.is_ascii() {
            return None;
        }
        let number = |part: &str| part.parse::<u16>().ok();
        let small = |part: &str| part.parse::<u8>().ok();
        let month = time::Month::try_from(small(&date[4..6])?).ok()?;
        let date =
            time::Date::from_calendar_date(number(&date[..4])?.into(), month, small(&date[6..])?)
                .ok()?;
        let time = time::Time::from_hms_milli(
            small(&time[..2])?,
            small(&time[2..4])?,
            small(&time[4..6])?,
            number(&time[6..])?,
        )
        .ok()?;
        Some(Self::of(
            PrimitiveDateTime::new(date, time).assume_offset(UtcOffset::UTC),
        ))
    }

    fn of(at: OffsetDateTime) -> Self {
        let milliseconds = at.unix_timestamp_nanos() / 1_000_000;
        Self(i64::try_from(milliseconds).unwrap_or(0))
    }

    fn utc(self) -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.0) * 1_000_000)
            .unwrap_or(OffsetDateTime::UNIX_EPOCH)
    }
}

fn milliseconds(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}

impl fmt::Display for Moment {
    /// RFC 3339 with whole seconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.utc();
        write!(
            f,
            "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}Z",
            at.year(),
            u8::from(at.month()),
            at.day(),
            at.hour(),
            at.minute(),
            at.second()
        )
    }
}

/// Parses `Z`, `UTC`, `+01:00`, `+0100`, `+01`, `UTC+1` or `+0000 UTC`. An empty text means UTC. Other names of zones are
/// ambiguous, and are refused.
fn parse_zone(text: &str) -> Option<UtcOffset> {
    let text = text.trim();
    let named = ["UTC", "GMT", "Z"].iter().find_map(|name| {
        let after = text.strip_prefix(name);
        after.or_else(|| text.strip_suffix(name))
    });
    let (sign, digits) = match named.unwrap_or(text).trim().split_at_checked(1) {
        Some(("+", digits)) => (1, digits),
        Some(("-", digits)) => (-1, digits),
        _ => return named.unwrap_or(text).is_empty().then_some(UtcOffset::UTC),
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };
    let number = |text: &str| {
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        Some(sign * text.parse::<i8>().ok().filter(|_| is_number)?)
    };
    UtcOffset::from_hms(number(hours)?, number(minutes)?, 0).ok()
}

/// Parses a duration such as `14d`, `1h30m`, `1.5h`, `10min` or `2 days`.
///
/// # Errors
/// The text is not a duration.
pub fn parse_span(text: &str) -> Result<Duration, Error> {
    let mut units = text.split(|c: char| !c.is_alphabetic());
    // A bare `M` means months to some people and minutes to others.
    let is_clear = text.contains(char::is_alphabetic) && !units.any(|unit| unit == "M");
    // The library would read `1,000h` as one hour.
    let is_plain = !text.contains([',', ':', '+', '-']);
    let span = friendly_duration(&text.trim().to_ascii_lowercase());
    span.filter(|_| is_clear && is_plain).ok_or_else(|| {
        Error::Time(format!(
            "{text:?} is not a duration: write 14d, 12h, 1h30m or 10s, with the larger unit first and no fraction of a day"
        ))
    })
}

/// Parses a duration in the format of `jiff`, which gives years and months no length without a date.
fn friendly_duration(text: &str) -> Option<Duration> {
    let span = SpanParser::new().parse_span(text).ok()?;
    let seconds =
        i64::from(span.get_years()) * YEAR_SECONDS + i64::from(span.get_months()) * MONTH_SECONDS;
    let rest = span.years(0).months(0);
    let rest = rest.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Duration::try_from(rest.checked_add(SignedDuration::from_secs(seconds))?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_time_formats_are_parsed() {
        let now = Moment(1_797_845_820_000);
        let parse = |text: &str| Moment::parse(text, now, |_| 0).map(|at| at.to_string());
        for text in [
            "2026-12-21T09:37:00Z",
            "2026-12-21T09:37Z",
            "2026-12-21 09:37",
            "2026-12-21 09:37:00",
            "2026-12-21T10:37:00+01:00",
            " 2026-12-21T09:37:00.000Z\r\n",
            "2026-12-21 09:37 UTC",
            "2026-12-21t09:37z",
            "2026-12-21 10:37+01:00",
            "2026-12-21T10:37:00.000+0100",
            "2026-12-21 10:37 +01",
            "2026-12-21 09:37:00 +0000 UTC",
            "2026-12-21 04:07 UTC-5:30",
            "9:37",
            "10:37+01:00",
            "8:37-01:00",
            // In this zone, today is the day before.
            "23:37 -1000",
            "20261221T093700000Z",
            "@1797845820",
            &now.with_zone(),
        ] {
            assert_eq!(
                parse(text).ok().as_deref(),
                Some("2026-12-21T09:37:00Z"),
                "{text}"
            );
        }
        assert_eq!(
            parse("2026-12-21").ok().as_deref(),
            Some("2026-12-21T00:00:00Z")
        );
        for text in [
            "10m",
            "-10m",
            "10min",
            "10 minutes ago",
            "10 Minutes AGO",
            "10m0s ago",
        ] {
            let found = Moment::parse(text, now, |_| 0).ok();
            assert_eq!(found, Some(Moment(now.0 - 600_000)), "{text}");
        }
        for text in [
            "",
            "yesterday",
            "2026-13-01",
            "10",
            "21.12.2026",
            "é",
            "ago",
            "UTC",
            "10M",
            "25:00",
            "09:37 CET",
            "09:37+",
            "09:37+-1",
            "09:37 é",
            "09:37+100",
            "@-1",
            "@inf",
            "2026-12-21 09",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_in_file_names_keep_milliseconds() {
        let at = Moment(1_797_845_820_123);
        assert_eq!(Moment::from_compact(&at.compact()), Some(at));
        assert_eq!(Moment::from_compact("20261321T000000000Z"), None);
        assert_eq!(Moment::from_compact("ééééT000000000Z"), None);
    }

    #[test]
    fn time_spans_are_parsed_and_invalid_ones_refused() {
        for (text, millis) in [
            ("14d", 14 * 86_400_000),
            ("2 Days", 2 * 86_400_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("100ms", 100),
            ("0s", 0),
            ("2w", 14 * 86_400_000),
            ("1y", 31_557_600_000),
            ("1 month 1s", 2_630_017_000),
        ] {
            let expected = Duration::from_millis(millis);
            assert_eq!(parse_span(text).ok(), Some(expected), "{text}");
        }
        let too_long = "99999999999999999999d";
        for text in [
            "", "0", "5", "d", "6M", "1,000h", "-1d", "1y ago", "1.5d", too_long,
        ] {
            assert!(parse_span(text).is_err(), "{text}");
        }
    }
}
