//! Formats times for responses.

use time::OffsetDateTime;

/// Formats milliseconds since the Unix epoch as in RFC 3339. A fixed number of digits lets times be sorted
/// as text.
pub(crate) fn format_ms(unix_ms: u64) -> String {
    let time = OffsetDateTime::UNIX_EPOCH
        .saturating_add(time::Duration::milliseconds(unix_ms.cast_signed()));
    let (hour, minute, second, ms) = time.to_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", time.date())
}

/// Like [`format_ms`] in whole seconds, for the time `age_s` before `now_ms`.
pub(crate) fn format_age(now_ms: u64, age_s: u64) -> String {
    format_ms((now_ms / 1000).saturating_sub(age_s) * 1000).replace(".000Z", "Z")
}
