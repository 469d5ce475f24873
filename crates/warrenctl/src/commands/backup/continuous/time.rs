//! The times of instants, in milliseconds since the Unix epoch.

use std::time::Duration;

use jiff::Timestamp;

use crate::failure::Failure;
use crate::units;

pub(super) fn now_ms() -> u64 {
    to_ms(Timestamp::now())
}

/// Returns the time that lies `age` before `time_ms`.
pub(super) fn before(time_ms: u64, age: Duration) -> u64 {
    time_ms.saturating_sub(age.as_millis() as u64)
}

/// Formats a time with its milliseconds, so that `--at` selects exactly the instant that has it.
pub(super) fn format(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok();
    let time = time.and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

/// Parses the value of `--at`: an RFC 3339 time, or an age.
pub(super) fn parse_past(text: &str, now_ms: u64) -> Result<u64, Failure> {
    let time_ms = match (text.trim().parse(), units::duration_with_unit(text)) {
        (Ok(time), _) => to_ms(time),
        (Err(_), Ok(age)) => before(now_ms, age),
        (Err(_), Err(_)) => {
            return Err(Failure::Usage(format!(
                "--at must be an RFC 3339 time with its zone, such as 2027-01-31T09:00:00Z, or an age such as 10m, not '{text}'"
            )));
        }
    };
    if time_ms > now_ms {
        return Err(Failure::Usage(format!(
            "--at {text} is in the future, because it is {} now; omit it for the newest instant",
            format(now_ms)
        )));
    }
    Ok(time_ms)
}

fn to_ms(time: Timestamp) -> u64 {
    time.as_millisecond().try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_799_158_805_250;

    #[test]
    fn times_and_ages_are_parsed() {
        assert_eq!(format(NOW_MS), "2027-01-05T14:20:05.250Z");
        for (text, age_ms) in [
            ("2027-01-05T14:20:05.250Z", 0),
            ("2027-01-05 15:20:05+01:00", 250),
            ("10m", 600_000),
        ] {
            assert_eq!(parse_past(text, NOW_MS), Ok(NOW_MS - age_ms), "{text}");
        }
    }

    #[test]
    fn future_or_ambiguous_time_is_refused() {
        for text in [
            "2027-01-05T14:20:06Z",
            "2027-01-05T14:20:05",
            "1M",
            "10",
            "",
        ] {
            let parsed = parse_past(text, NOW_MS);
            assert!(matches!(parsed, Err(Failure::Usage(_))), "{text}");
        }
    }
}
