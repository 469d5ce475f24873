//! OpenTelemetry's standard environment variables, which take precedence over Warren's defaults.
//!
//! The SDK reads those for sampling, span limits and request headers itself. It ignores a variable
//! whose value the program sets, so those are read here. An empty or invalid value counts as unset.

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use std::num::NonZeroU32;
use std::time::Duration;

/// Returns whether the environment turns the export of spans off.
pub(super) fn is_disabled() -> bool {
    let equals = |name, value| text(name).is_some_and(|text| text.eq_ignore_ascii_case(value));
    equals("OTEL_SDK_DISABLED", "true") || equals("OTEL_TRACES_EXPORTER", "none")
}

/// Returns `defaults`, overridden by `OTEL_RESOURCE_ATTRIBUTES` and then by `OTEL_SERVICE_NAME`.
pub(super) fn resource(defaults: impl IntoIterator<Item = KeyValue>) -> Resource {
    Resource::builder()
        .with_attributes(defaults)
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(text("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)))
        .build()
}

pub(super) fn send_timeout() -> Option<Duration> {
    duration("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT").or_else(|| duration("OTEL_EXPORTER_OTLP_TIMEOUT"))
}

pub(super) fn batch_delay() -> Option<Duration> {
    duration("OTEL_BSP_SCHEDULE_DELAY")
}

pub(super) fn batch_max() -> Option<usize> {
    positive("OTEL_BSP_MAX_EXPORT_BATCH_SIZE")?.try_into().ok()
}

fn duration(name: &str) -> Option<Duration> {
    positive(name).map(|ms| Duration::from_millis(ms.into()))
}

fn positive(name: &str) -> Option<u32> {
    text(name)?.parse().ok().map(NonZeroU32::get)
}

fn text(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
