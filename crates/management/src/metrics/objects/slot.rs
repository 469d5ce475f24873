//! Limits the number of per-object scrapes in progress, and how long a slow client can hold one.

use crate::error::Error;
use crate::exposition::CONTENT_TYPE;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;

const SCRAPES_MAX: usize = 4;
/// How long a scrape waits for a slot. Jobs that start at the same moment should not fail.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a client may take to read the response.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// All listeners share the slots, although each has its own router.
static SLOTS: Semaphore = Semaphore::const_new(SCRAPES_MAX);

/// The right to run one scrape. Work that can outlive its request keeps a clone.
#[derive(Clone)]
pub(super) struct ScrapeSlot {
    _permit: Arc<SemaphorePermit<'static>>,
}

impl ScrapeSlot {
    pub(super) async fn acquire() -> Result<Self, Error> {
        let Ok(Ok(permit)) = timeout(WAIT_MAX, SLOTS.acquire()).await else {
            return Err(Error::unavailable(format!(
                "{SCRAPES_MAX} scrapes of per-object metrics are already running on this node; retry later"
            )));
        };
        Ok(Self {
            _permit: Arc::new(permit),
        })
    }

    /// Streams `chunks`, and then releases the slot. A task owns both, because the body is not
    /// polled while the client is not reading.
    pub(super) fn respond(self, chunks: impl Iterator<Item = String> + Send + 'static) -> Response {
        let (sender, mut receiver) = mpsc::channel(1);
        let sending = tokio::spawn(timeout(SEND_TIMEOUT, async move {
            let _slot = self;
            for chunk in chunks {
                if sender.send(Ok(chunk)).await.is_err() {
                    return;
                }
            }
        }));
        // An error aborts the connection, so that a truncated response never looks complete.
        let end = stream::once(async {
            sending.await??;
            io::Result::Ok(String::new())
        });
        let body = Body::from_stream(stream::poll_fn(move |cx| receiver.poll_recv(cx)).chain(end));
        ([(header::CONTENT_TYPE, CONTENT_TYPE)], body).into_response()
    }
}
