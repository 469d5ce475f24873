//! Streams a backup as one response. A failure after the status line is reported in the last frame.

pub(super) mod routes;

use crate::api::definitions::export::export_definitions;
use crate::auth::access::{self, Access};
use crate::error::Error;
use crate::server::extract::{NodeState, QueryParams, read_body};
use crate::server::listing::run_blocking;
use crate::server::slot::ConnectionSlot;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_backup::{FollowRequest, Frame};
use warren_node::backup::{Backup, BackupError, BackupScope, encode_frame};

/// The longest silence, so that clients and proxies can tell a slow backup from a dead node.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

async fn create(
    State(node): NodeState,
    Extension(caller): Extension<Access>,
    slot: Option<Extension<ConnectionSlot>>,
    parameters: QueryParams,
    request: Request,
) -> Result<Response, Error> {
    let (scope, actor) = (parse_scope(&parameters)?, access::current_actor());
    let followed = match parameters.flag("follow")? {
        true => Some(parse_follow_request(&scope, request).await?),
        false => None,
    };
    let exemption = slot.map(|slot| slot.exempt_from_lifetime());
    let table = node.metadata().table().clone();
    let is_permitted = move || caller.principal.is_administrator(&table.read());
    // A disconnect cannot stop the copying of the table, so it must not release that copy's permit.
    let begun = tokio::spawn(async move {
        match followed {
            Some(request) => Backup::follow(node.admin(), request, false, &actor).await,
            None => Backup::begin(node.admin(), &scope, &actor).await,
        }
    });
    let backup = begun
        .await
        .map_err(|error| Error::unavailable(error.to_string()))??;
    let (client, parts) = mpsc::channel(1);
    tokio::spawn(async move {
        let last = backup.send(export_definitions, &client).await;
        drop(exemption);
        // The client may have disconnected.
        let _ = client.send(encode_frame(&last)).await;
    });
    let headers = [
        (CONTENT_TYPE, warren_backup::CONTENT_TYPE),
        (CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, response_body(parts, is_permitted)).into_response())
}

fn parse_scope(parameters: &QueryParams) -> Result<BackupScope, Error> {
    match ["vhost", "queue"].map(|name| parameters.get(name).map(str::to_owned)) {
        [None, None] => Ok(BackupScope::Cluster),
        [Some(vhost), None] => Ok(BackupScope::Vhost(vhost)),
        [Some(vhost), Some(name)] => Ok(BackupScope::Queue { vhost, name }),
        [None, Some(_)] => Err(Error::bad_request("the parameter queue requires vhost")),
    }
}

async fn parse_follow_request(
    scope: &BackupScope,
    request: Request,
) -> Result<FollowRequest, Error> {
    if *scope != BackupScope::Cluster {
        return Err(Error::bad_request(
            "the parameter follow excludes vhost and queue",
        ));
    }
    let body = read_body(request, &()).await?;
    let parsed = run_blocking(move || FollowRequest::parse(&body)).await;
    parsed.map_err(|cause| Error::bad_request(format!("invalid follower's request: {cause}")))
}

/// Sends the parts until the caller stops being an administrator, which may happen hours later.
fn response_body(
    parts: mpsc::Receiver<Bytes>,
    is_permitted: impl Fn() -> bool + Send + 'static,
) -> Body {
    // No frame may precede the first part.
    let next = |(mut parts, silence_max): (mpsc::Receiver<Bytes>, Duration)| async move {
        let part = tokio::time::timeout(silence_max, parts.recv()).await;
        let part = part.unwrap_or_else(|_| Some(encode_frame(&Frame::Heartbeat)))?;
        Some((part, (parts, HEARTBEAT_INTERVAL)))
    };
    // An error drops the connection, and with it the receiver, which stops the backup.
    let checked = move |part| {
        is_permitted()
            .then_some(part)
            .ok_or("the user is no longer an administrator")
    };
    Body::from_stream(futures::stream::unfold((parts, Duration::MAX), next).map(checked))
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        let reason = error.to_string();
        match error {
            BackupError::NoVhost(_) | BackupError::NoQueue(..) => Self::not_found(reason),
            BackupError::NotDurable(_) | BackupError::NamelessQueue(_) => Self::bad_request(reason),
            BackupError::NeedsWitnesses => Self::new(StatusCode::CONFLICT, "conflict", reason),
            BackupError::OtherCluster(_) => Self::precondition_failed(reason),
            BackupError::LevelTooLow => {
                Self::new(StatusCode::NOT_IMPLEMENTED, "not_implemented", reason)
            }
            BackupError::Busy(_)
            | BackupError::Definitions(_)
            | BackupError::NoQuorum(_)
            | BackupError::DiskAlarm
            | BackupError::MemoryAlarm(_)
            | BackupError::TableMemory(_)
            | BackupError::Source { .. }
            | BackupError::Stalled(_)
            | BackupError::Disconnected => Self::unavailable(reason),
        }
    }
}
