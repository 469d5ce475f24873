//! The limits of a node's memory and disk alarms, changed while it runs.

use crate::access::who;
use crate::error::Error;
use crate::extract::{Body, Names};
use crate::nodes::{id_of, silent};
use crate::{PEERS_DEADLINE, Shared};
use axum::extract::State;
use axum::http::StatusCode;
use warren_node::{Amount, NewWatermarks};

pub(crate) async fn set(
    State(node): Shared,
    Names(name): Names<String>,
    body: Body,
) -> Result<StatusCode, Error> {
    let new = read(body).ok_or_else(|| {
        Error::bad_request(
            "give memory, disk_free or both, each as {\"bytes\": N} or {\"of_memory\": X}; \
             none is negative, and memory's of_memory is 1 at most",
        )
    })?;
    let id = id_of(&node, &name)?;
    if !node
        .alarms()
        .set_watermarks(&who(), (id, &name), new, PEERS_DEADLINE)
        .await
    {
        return Err(silent(&name));
    }
    Ok(StatusCode::NO_CONTENT)
}

fn read(body: Body) -> Option<NewWatermarks> {
    let new: NewWatermarks = serde_json::from_value(body.0.into()).ok()?;
    let fits = |amount, most| match amount {
        Some(Amount::OfMemory(times)) => (0.0..=most).contains(&times),
        Some(Amount::Bytes(_)) | None => true,
    };
    new.memory.or(new.disk_free)?;
    (fits(new.memory, 1.0) && fits(new.disk_free, f64::MAX)).then_some(new)
}
