//! Parses the durations and sizes on the command line. The spellings are those of the configuration
//! file. A test walks all arguments, so that none gets a syntax of its own.

use std::time::Duration;

use warren_model::units::Quantity;

/// Longer durations are shortened to this, about 136 years, so that no deadline overflows.
const DURATION_MAX: Duration = Duration::from_secs(0xffff_ffff);
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Why a value is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    #[error("expected a number of seconds, or a duration such as 500ms, 30s, 2m, 1h30m or 7d")]
    NotDuration,
    #[error("M could mean minutes or months; use m for minutes or d for days")]
    AmbiguousUnit,
    #[error("expected a duration with its unit, such as 90m, 24h or 7d")]
    NoUnit,
    #[error("expected at least 100ms")]
    TooShort,
    #[error("expected a whole number of seconds, at least 1s")]
    NotWholeSeconds,
    #[error("expected a number of bytes, or a size such as 500kB or 2MiB")]
    NotSize,
    #[error("expected a whole number, or a size such as 20MiB for a limit on bytes")]
    NotLimit,
    #[error("the size is too large for this option")]
    TooLarge,
}

/// Parses a duration. A plain number is in seconds.
pub fn duration(text: &str) -> Result<Duration, UnitError> {
    let quantity = Quantity::new(text);
    let parsed = match quantity.plain() {
        Some(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        None => quantity.duration(1).map(Duration::from_millis),
    };
    let parsed = parsed.ok_or(UnitError::NotDuration)?;
    // A stream's `max-age=1M` is a month, so `message delete --older-than 1M` must not mean a minute.
    let mut units = text.split(|c: char| !c.is_ascii_alphabetic());
    if !text.contains(['P', 'p']) && units.any(|unit| unit == "M") {
        return Err(UnitError::AmbiguousUnit);
    }
    Ok(parsed.min(DURATION_MAX))
}

/// Parses a duration for which a mistaken unit would lose data, and refuses a plain number.
pub fn duration_with_unit(text: &str) -> Result<Duration, UnitError> {
    match (Quantity::new(text).plain(), duration(text)) {
        (Some(_), _) | (_, Err(UnitError::NotDuration)) => Err(UnitError::NoUnit),
        (None, parsed) => parsed,
    }
}

/// Parses a duration that must leave time for a request.
pub fn interval(text: &str) -> Result<Duration, UnitError> {
    let parsed = duration(text)?;
    (parsed >= INTERVAL_MIN)
        .then_some(parsed)
        .ok_or(UnitError::TooShort)
}

/// Parses a duration, and returns it as the value of a stream's `max-age`.
pub fn max_age(text: &str) -> Result<String, UnitError> {
    let age = duration(text)?;
    if age.is_zero() || age.subsec_nanos() > 0 {
        return Err(UnitError::NotWholeSeconds);
    }
    Ok(format!("{}s", age.as_secs()))
}

/// Parses a size. A plain number is in bytes.
pub fn size<T: TryFrom<u64>>(text: &str) -> Result<T, UnitError> {
    let bytes = Quantity::new(text).bytes().ok_or(UnitError::NotSize)?;
    T::try_from(bytes).map_err(|_| UnitError::TooLarge)
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::*;

    /// The ids of the numeric arguments that are neither durations nor sizes. `within` counts the
    /// periods of rabbitmq-diagnostics' `--unit`.
    const UNITLESS: &str = "before count id initial_cluster_size limit lines nodes number offset \
                            partitions pid port priority shard skip value within";

    fn accepts(arg: &Arg, value: &str) -> bool {
        let alone = Arg::new("value").value_parser(arg.get_value_parser().clone());
        Command::new("test")
            .arg(alone)
            .try_get_matches_from(["test", value])
            .is_ok()
    }

    fn inconsistent_arguments(command: &Command) -> Vec<String> {
        let is_consistent = |arg: &Arg| {
            let accepts_all = |values: &str| values.split(',').all(|value| accepts(arg, value));
            match arg.get_value_names().unwrap_or_default() {
                [name] if name == "DURATION" => {
                    accepts_all("7,2000ms,30s,2m,1.5h,1h30m,7D,2 weeks,PT10M")
                }
                [name] if name == "SIZE" => accepts_all("7,7B,2k,500kB,1.5 MiB,1gb"),
                _ => {
                    // Unlike a number, a name, a pattern or JSON may be `true`.
                    let is_number = accepts(arg, "7") && !accepts(arg, "true");
                    !is_number || UNITLESS.split(' ').any(|id| arg.get_id() == id)
                }
            }
        };
        let own = command.get_arguments().filter(|arg| !is_consistent(arg));
        own.map(|arg| format!("{} {}", command.get_name(), arg.get_id()))
            .chain(command.get_subcommands().flat_map(inconsistent_arguments))
            .collect()
    }

    #[test]
    fn every_duration_and_size_accepts_the_same_spellings() {
        assert_eq!(inconsistent_arguments(&crate::cli::command()), [""; 0]);
    }

    #[test]
    fn plain_numbers_are_seconds_and_bytes() {
        for (text, ms) in [("0", 0), ("0.25", 250), ("90", 90_000), ("1e3", 1_000_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)));
        }
        assert_eq!(duration("1e19"), Ok(DURATION_MAX));
        assert_eq!(size("200"), Ok(200_u32));
    }

    #[test]
    fn ambiguous_or_out_of_range_value_is_refused() {
        assert_eq!(duration("1M"), Err(UnitError::AmbiguousUnit));
        assert_eq!(duration("-1"), Err(UnitError::NotDuration));
        assert_eq!(interval("99ms"), Err(UnitError::TooShort));
        assert_eq!(max_age("1500ms"), Err(UnitError::NotWholeSeconds));
        assert_eq!(size::<u32>("4GiB"), Err(UnitError::TooLarge));
    }
}
