//! The arguments of streams and of their AMQP 0-9-1 consumers.

use crate::arguments::{as_text, parse};
use crate::policy::queue_arguments::{Reason, non_negative, text_value, unacceptable};
use crate::text;
use warren_amqp091::{NOT_IMPLEMENTED, Table, Value};
use warren_model::stream::{OFFSET, StreamFilter, StreamSettings, StreamStart, parse_age_ms};
use warren_model::{Refusal, Subscription};

pub(super) const MAX_AGE: &str = "x-max-age";
pub(super) const SEGMENT_SIZE: &str = "x-stream-max-segment-size-bytes";
pub(super) const FILTER_SIZE: &str = "x-stream-filter-size-bytes";
pub(super) const CLUSTER_SIZE: &str = "x-initial-cluster-size";
const FILTER: &str = "x-stream-filter";
const MATCH_UNFILTERED: &str = "x-stream-match-unfiltered";
/// The consumer arguments that only streams support.
pub(super) const CONSUMER_ARGUMENTS: [&str; 3] = [OFFSET, FILTER, MATCH_UNFILTERED];

const DEFAULT_SEGMENT_BYTES: u64 = 500_000_000;
const SEGMENT_BYTES_MAX: i128 = 3_000_000_000;

pub(super) fn check_age(value: &Value<'_>) -> Result<(), Reason> {
    let age = parse_age_ms(text_value(value)?);
    age.map(drop).ok_or_else(|| "invalid_max_age".to_owned())
}

/// Checks the ranges for which RabbitMQ's reply texts do not name the queue.
pub(super) fn check_sizes(arguments: Table<'_>) -> Result<(), Refusal> {
    let size = |name| non_negative(&arguments.get(name)?).ok();
    let text = if size(SEGMENT_SIZE).is_some_and(|bytes| bytes > SEGMENT_BYTES_MAX) {
        format!("Exceeded max value for {SEGMENT_SIZE}")
    } else if size(FILTER_SIZE).is_some_and(|bytes| !(16..=255).contains(&bytes)) {
        format!("Invalid value for {FILTER_SIZE}")
    } else {
        return Ok(());
    };
    Err(Refusal::precondition_failed(text))
}

/// Builds a stream's settings from a lookup of the effective value of each policy key.
pub(super) fn settings<'a>(value: impl Fn(&str) -> Option<Value<'a>>) -> StreamSettings {
    let number = |key| u64::try_from(value(key)?.as_integer()?).ok();
    StreamSettings {
        bytes_max: number("max-length-bytes"),
        age_max_ms: value("max-age").and_then(|age| parse_age_ms(as_text(&age)?)),
        segment_bytes: number("stream-max-segment-size-bytes").unwrap_or(DEFAULT_SEGMENT_BYTES),
    }
}

/// Validates a consumer of the stream `name`, and returns its start and its filter. `now_ms` is the
/// Unix time to which an age refers.
pub fn stream_consumer(
    (vhost, name): (&str, &str),
    subscription: Subscription,
    arguments: &[u8],
    now_ms: u64,
) -> Result<(StreamStart, Option<StreamFilter>), Refusal> {
    let (arguments, queue) = (parse(arguments)?, text::queue(vhost, name));
    if arguments.get("x-priority").is_some() {
        return Err(Refusal::precondition_failed(format!(
            "invalid arg 'x-priority' for {queue} of queue type rabbit_stream_queue"
        )));
    }
    if subscription.no_ack {
        let text = format!("automatic acknowledgement not supported by stream {queue}");
        return Err(Refusal::new(NOT_IMPLEMENTED, text));
    }
    if subscription.prefetch == 0 {
        let text = format!("consumer prefetch count is not set for stream {queue}");
        return Err(Refusal::precondition_failed(text));
    }
    if subscription.needs_permits {
        let text = format!("{queue} does not support global qos");
        return Err(Refusal::new(NOT_IMPLEMENTED, text));
    }
    let invalid = |(argument, reason): (&str, Reason)| {
        Refusal::precondition_failed(format!("invalid arg '{argument}' for {queue}: {reason}"))
    };
    let start = match arguments.get(OFFSET) {
        None => StreamStart::Next,
        Some(value) => start(&value, now_ms).map_err(|reason| invalid((OFFSET, reason)))?,
    };
    Ok((start, filter(arguments).map_err(invalid)?))
}

fn start(value: &Value<'_>, now_ms: u64) -> Result<StreamStart, Reason> {
    if let Some(offset) = value.as_integer() {
        return Ok(u64::try_from(offset).map_or(StreamStart::First, StreamStart::Offset));
    }
    if let Value::Timestamp(seconds) = value {
        return Ok(StreamStart::Timestamp(seconds.saturating_mul(1000)));
    }
    Ok(match text_value(value)? {
        b"first" => StreamStart::First,
        b"last" => StreamStart::Last,
        b"next" => StreamStart::Next,
        age => {
            let age_ms = parse_age_ms(age).ok_or_else(|| {
                let age = text::erlang_binary(age);
                format!("{{invalid_stream_offset_arg,{{longstr,{age}}}}}")
            })?;
            StreamStart::Timestamp(now_ms.saturating_sub(age_ms))
        }
    })
}

fn filter(arguments: Table<'_>) -> Result<Option<StreamFilter>, (&'static str, Reason)> {
    let match_unfiltered = match arguments.get(MATCH_UNFILTERED) {
        None => false,
        Some(Value::Bool(matches)) => matches,
        Some(other) => return Err((MATCH_UNFILTERED, unacceptable(&other))),
    };
    let values: Vec<Vec<u8>> = match arguments.get(FILTER) {
        None => return Ok(None),
        Some(Value::LongStr(value)) => vec![value.to_vec()],
        Some(Value::Array(values)) => {
            let texts = values.iter().filter_map(|value| as_text(&value));
            texts.map(<[u8]>::to_vec).collect()
        }
        Some(other) => return Err((FILTER, unacceptable(&other))),
    };
    if values.is_empty() {
        return Err((FILTER, "\"expected at least one string\"".to_owned()));
    }
    Ok(Some(StreamFilter {
        values,
        match_unfiltered,
    }))
}
