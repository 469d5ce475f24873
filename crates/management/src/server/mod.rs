//! HTTP support that all handlers share: extractors, resource limits, tracing and list responses.

pub(crate) mod bounds;
pub(crate) mod extract;
pub(crate) mod listing;
pub(crate) mod path_prefix;
pub(crate) mod shortage;
pub(crate) mod slot;
pub(crate) mod spans;
