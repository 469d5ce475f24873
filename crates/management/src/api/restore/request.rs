//! Extractors for the requests of a restore, whose bodies are frames of the backup format.

use crate::error::Error;
use crate::server::bounds::BODY_BYTES_MAX;
use crate::server::extract::{JsonBody, PathParams, QueryParams, budget_of, read_body};
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use warren_backup::{Frame, FrameDecoder, FrameError, QueueInfo};
use warren_node::restore::RestoreOptions;

/// Maximum frames and placements in a request. Decoded, each takes several times its size.
const ITEMS_MAX: usize = 1 << 19;
/// Maximum queues in a request other than a load.
const QUEUES_MAX: usize = 1000;

/// The restore that the path and the query describe.
pub(super) struct Options(pub(super) RestoreOptions);

impl<S: Send + Sync> FromRequestParts<S> for Options {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let PathParams(id) = PathParams::<String>::from_request_parts(parts, state).await?;
        let id = u128::from_str_radix(&id, 16)
            .ok()
            .filter(|_| id.len() == 32);
        let id =
            id.ok_or_else(|| Error::bad_request("a restore's id must be 32 hexadecimal digits"))?;
        let query = QueryParams::from_uri(&parts.uri)?;
        Ok(Self(RestoreOptions {
            id: id.to_be_bytes(),
            appends: query.is_true("append"),
            restarts_ttl: query.is_true("restart_ttl"),
        }))
    }
}

/// A body of any frames.
pub(super) struct Frames(pub(super) Vec<Frame>);

impl<S: Send + Sync> FromRequest<S> for Frames {
    type Rejection = Error;

    async fn from_request(request: Request, state: &S) -> Result<Self, Error> {
        let invalid =
            |error: FrameError| Error::bad_request(format!("invalid backup data: {error}"));
        let (mut decoder, mut frames, mut items) = (FrameDecoder::default(), Vec::new(), 0);
        decoder.push(&read_body(request, state).await?);
        while let Some(frame) = decoder.next_frame().map_err(invalid)? {
            items += 1 + items_in(&frame);
            if items > ITEMS_MAX {
                return Err(too_many(ITEMS_MAX, "frames, messages and keys"));
            }
            frames.push(frame);
        }
        decoder.finish().map_err(invalid)?;
        Ok(Self(frames))
    }
}

fn items_in(frame: &Frame) -> usize {
    match frame {
        Frame::Message(message) => message.placements.len(),
        Frame::Keys(_, keys) => keys.len(),
        Frame::Tracking(_, names) => names.offsets.len() + names.publishers.len(),
        Frame::Begin(_)
        | Frame::Definitions(_)
        | Frame::Queue(_)
        | Frame::Section(_)
        | Frame::Missing(..)
        | Frame::Change(_)
        | Frame::Heartbeat
        | Frame::End { .. }
        | Frame::Failed { .. } => 0,
    }
}

/// A body of queues and optional definitions.
pub(super) struct QueueList {
    pub(super) queues: Vec<QueueInfo>,
    pub(super) definitions: Option<JsonBody>,
}

impl QueueList {
    /// Returns the queues of a request that has no use for definitions.
    pub(super) fn into_queues(self) -> Result<Vec<QueueInfo>, Error> {
        match self.definitions {
            Some(_) => Err(Error::bad_request("this request takes no definitions")),
            None => Ok(self.queues),
        }
    }
}

impl<S: Send + Sync> FromRequest<S> for QueueList {
    type Rejection = Error;

    async fn from_request(request: Request, state: &S) -> Result<Self, Error> {
        let (budget, mut queues, mut text) = (budget_of(&request)?, Vec::new(), Vec::new());
        for frame in Frames::from_request(request, state).await?.0 {
            if let Frame::Queue(queue) = frame {
                queues.push(queue);
            } else if let Frame::Definitions(piece) = frame {
                text.extend_from_slice(&piece);
            } else {
                return Err(Error::bad_request(
                    "this request takes only queues and definitions",
                ));
            }
        }
        if queues.len() > QUEUES_MAX {
            return Err(too_many(QUEUES_MAX, "queues"));
        }
        if text.len() > BODY_BYTES_MAX {
            return Err(too_many(BODY_BYTES_MAX, "bytes of definitions"));
        }
        let definitions = JsonBody::parse(&text, &budget)?;
        Ok(Self {
            queues,
            definitions,
        })
    }
}

fn too_many(limit: usize, things: &str) -> Error {
    let reason = format!("the body has more than {limit} {things}; send it in smaller parts");
    Error::new(StatusCode::PAYLOAD_TOO_LARGE, "bad_request", reason)
}
