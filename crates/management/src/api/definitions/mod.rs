//! Export and import of definitions in RabbitMQ's format: one JSON object with a list for each kind
//! of object.

pub(crate) mod authorize;
mod authors;
pub(crate) mod export;
pub(crate) mod import;
mod import_marker;
mod pairs;
pub(crate) mod parse;
mod plan;
mod previous;
pub(crate) mod proposed;
mod refusals;
mod report;
pub(super) mod routes;
mod schemas;
pub(crate) mod skip;
pub(crate) mod startup;
mod transient;
pub(crate) mod validate;

use crate::error::Error;
use warren_model::Refusal;

/// Builds the error for an import that was refused as a whole.
fn import_refused(refusal: &Refusal) -> Error {
    Error::bad_request(format!("nothing was imported: {}", refusal.text))
}
