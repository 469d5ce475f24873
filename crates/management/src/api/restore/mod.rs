//! The steps of `warrenctl backup restore`; see [`warren_node::restore`]. Any request may be repeated,
//! on any node. Status 503 asks the client to do so.

pub(super) mod links;
mod report;
mod request;
pub(super) mod routes;

use crate::api::definitions::{import, validate};
use crate::auth::access;
use crate::error::Error;
use crate::server::bounds::ResourceLimits;
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use request::{Frames, Options, QueueList};
use warren_api_types::restore::RestoreTargets;
use warren_backup::QueueInfo;
use warren_node::audit;
use warren_node::restore::{
    LoadConflict, Restore, RestoreError, RestoreOptions, TargetState, paced,
};

/// Reports the state of each queue. Definitions, if there are any, only determine the reported settings.
async fn check(
    State(node): NodeState,
    Options(options): Options,
    parameters: QueryParams,
    list: QueueList,
) -> Result<Json<RestoreTargets>, Error> {
    let states = Restore::new(node.admin(), options)
        .check(&list.queues)
        .await?;
    let preview = match list.definitions {
        Some(definitions) if parameters.is_true("isolated") => {
            Some(validate::isolated_import(&node, definitions).await)
        }
        Some(definitions) => Some(validate::preview_import(&node, definitions).await),
        None => None,
    };
    let targets = report::build(&node, &list.queues, &states, preview.as_ref());
    Ok(Json(targets))
}

async fn begin(
    State(node): NodeState,
    Options(options): Options,
    list: QueueList,
) -> Result<Json<RestoreTargets>, Error> {
    let queues = list.into_queues()?;
    let states = Restore::new(node.admin(), options).begin(&queues).await?;
    for (queue, state) in queues.iter().zip(&states) {
        if matches!(state, TargetState::Loading { .. }) {
            record("restore.begin", queue, &describe(options));
        }
    }
    Ok(Json(report::build(&node, &queues, &states, None)))
}

async fn load(
    State(node): NodeState,
    Options(options): Options,
    parameters: QueryParams,
    Frames(frames): Frames,
) -> Result<StatusCode, Error> {
    let mut restore = Restore::new(node.admin(), options);
    if parameters.is_true("ignore_max_bytes") {
        restore.ignore_byte_limits();
    }
    paced(node.admin(), |pace| restore.load(frames, pace)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn finish(
    State(node): NodeState,
    Options(options): Options,
    list: QueueList,
) -> Result<StatusCode, Error> {
    let (restore, queues) = (Restore::new(node.admin(), options), list.into_queues()?);
    restore.finish(&queues).await?;
    for (queue, state) in queues.iter().zip(restore.check(&queues).await?) {
        if let TargetState::Loaded { messages, .. } = state {
            record(
                "restore.finish",
                queue,
                &format!(
                    "{}, {}",
                    describe(options),
                    audit::count(messages, "message")
                ),
            );
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The definitions may change the caller's password, so they share a request with the last step. They
/// come first, because a restore cannot be resumed once its progress is gone.
async fn end(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    Options(options): Options,
    list: QueueList,
) -> Result<StatusCode, Error> {
    if let Some(definitions) = list.definitions {
        import::run_import(&node, &bounds, None, &QueryParams::default(), definitions).await?;
    }
    Restore::new(node.admin(), options)
        .end(&list.queues)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn abort(State(node): NodeState, list: QueueList) -> Result<StatusCode, Error> {
    let (restore, queues) = (
        Restore::new(node.admin(), RestoreOptions::default()),
        list.into_queues()?,
    );
    for (QueueInfo { vhost, name, .. }, state) in queues.iter().zip(restore.check(&queues).await?) {
        match state {
            TargetState::Conflict(LoadConflict::OtherRestore)
            | TargetState::Loading { .. }
            | TargetState::Loaded { .. } => {}
            TargetState::Missing => {
                return Err(Error::not_found(format!(
                    "'{name}' not found in vhost '{vhost}'"
                )));
            }
            TargetState::Untouched | TargetState::Conflict(_) => {
                return Err(conflict(format!(
                    "'{name}' in vhost '{vhost}' is not being restored"
                )));
            }
        }
    }
    restore.abort(&queues).await?;
    for queue in &queues {
        record("restore.abort", queue, "");
    }
    Ok(StatusCode::NO_CONTENT)
}

fn record(action: &str, queue: &QueueInfo, detail: &str) {
    audit::queue_changed(
        &access::current_actor(),
        action,
        &queue.vhost,
        &queue.name,
        detail,
    );
}

fn describe(options: RestoreOptions) -> String {
    let mode = if options.appends { ", appending" } else { "" };
    format!("restore {:032x}{mode}", u128::from_be_bytes(options.id))
}

fn conflict(reason: String) -> Error {
    Error::new(StatusCode::CONFLICT, "conflict", reason)
}

impl From<RestoreError> for Error {
    fn from(error: RestoreError) -> Self {
        if matches!(error, RestoreError::Alarm(_) | RestoreError::NoSpace) {
            Self::new(StatusCode::SERVICE_UNAVAILABLE, "alarm", error.to_string())
        } else if error.is_transient() {
            Self::unavailable(error.to_string())
        } else if matches!(error, RestoreError::NotLoading(_)) {
            conflict(error.to_string())
        } else {
            Self::bad_request(error.to_string())
        }
    }
}
