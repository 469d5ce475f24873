//! Removes messages from a queue only after their output has [reached its destination](handoff).
//!
//! However a command ends, the node requeues the others. A message can therefore be printed twice, but
//! not lost. Unless the output is a file, a second thread writes it, so that a slow reader neither lets the
//! session expire nor delays an interrupt. A file system that hangs does both.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{Client, Method, Request, Typed};
use crate::commands::follow::{POLL_INTERVAL, Stop};
use crate::commands::listing::VhostResource;
use crate::failure::Failure;
use crate::output::{self, handoff};

/// The longest time between two requests. The node ends a session after 30 s.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// How often a request is sent before its session counts as ended. A load balancer that picks one of
/// nine nodes at random misses the session's node this often in less than one of a billion cases.
const ATTEMPTS_MAX: usize = 200;

/// Writes the output.
pub(super) enum Writer<T> {
    /// A file has no reader to wait for.
    File(Box<dyn FnMut(T) -> Result<(), Failure>>),
    Thread {
        messages: mpsc::Sender<T>,
        results: mpsc::Receiver<Result<bool, Failure>>,
    },
}

impl<T: Send + 'static> Writer<T> {
    pub(super) fn start(mut print: impl FnMut(T) -> Result<(), Failure> + Send + 'static) -> Self {
        if handoff::is_file() {
            return Self::File(Box::new(print));
        }
        let ((messages, input), (report, results)) = (mpsc::channel(), mpsc::channel());
        std::thread::spawn(move || {
            input.into_iter().try_for_each(|message| {
                report.send(print(message).and_then(|()| handoff::await_reader()))
            })
        });
        Self::Thread { messages, results }
    }

    /// Prints, and renews the session meanwhile. Returns whether the output has arrived.
    pub(super) fn print(
        &mut self,
        message: T,
        session: &mut Session,
        stop: &Stop,
    ) -> Result<bool, Failure> {
        let (messages, results) = match self {
            Self::File(print) => {
                session.renew_if_due()?;
                return print(message).map(|()| true);
            }
            Self::Thread { messages, results } => (messages, results),
        };
        let ended = || Failure::Output("the writing thread has ended".to_owned());
        messages.send(message).map_err(|_| ended())?;
        loop {
            session.renew_if_due()?;
            // Checked before the wait, so that the thread has time to report a line just read.
            let is_last_wait = stop.is_due();
            match results.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) if is_last_wait => return Ok(false),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(ended()),
            }
        }
    }
}

/// The node's session, which holds the unacknowledged messages. Each request acknowledges the printed
/// ones.
pub(super) struct Session {
    pub(super) client: Client,
    path: String,
    /// `None` before the first request and after a failed one.
    receipt: Option<String>,
    /// Maximum unacknowledged messages.
    pub(super) prefetch: u64,
    pub(super) printed: u64,
    pub(super) acknowledged: u64,
    /// Set if the last request got no message only because of the queue's delivery rate.
    pub(super) retry_after: Option<Duration>,
    requested_at: Instant,
}

#[derive(Deserialize)]
struct Response {
    receipt: Option<String>,
    messages: Vec<Value>,
    retry_after_ms: Option<u64>,
}

impl Session {
    pub(super) fn new(client: &Client, queue: &VhostResource, prefetch: u64) -> Self {
        Self {
            client: client.clone(),
            path: format!("{}/consume", queue.path("queues")),
            receipt: None,
            prefetch,
            printed: 0,
            acknowledged: 0,
            retry_after: None,
            requested_at: Instant::now(),
        }
    }

    pub(super) fn report_unacknowledged(&self) {
        if self.printed > self.acknowledged {
            let unsure = output::count((self.printed - self.acknowledged) as usize, "message");
            output::write_status(&format!("the last {unsure} may be delivered again"));
        }
    }

    pub(super) fn fetch(&mut self, count: u64) -> Result<Vec<Value>, Failure> {
        self.request(json!({"count": count, "prefetch": self.prefetch}))
    }

    fn renew_if_due(&mut self) -> Result<(), Failure> {
        if self.requested_at.elapsed() >= RENEW_INTERVAL {
            self.fetch(0)?;
        }
        Ok(())
    }

    pub(super) fn close(&mut self) -> Result<(), Failure> {
        if self.receipt.is_some() {
            self.request(json!({"close": true}))?;
        }
        Ok(())
    }

    fn request(&mut self, mut body: Value) -> Result<Vec<Value>, Failure> {
        // A failed sync gives up the session, because a second one can succeed without the data.
        if let Some(receipt) = self.receipt.take() {
            body["receipt"] = receipt.into();
        }
        if self.printed > self.acknowledged {
            handoff::sync()?;
            body["acknowledge"] = (self.printed - self.acknowledged).into();
        }
        let request = Request {
            body: Some(&body),
            ..Request::new(Method::Post, &self.path)
        };
        let response = self.send_to_session(&request)?;
        (self.receipt, self.acknowledged) = (response.receipt, self.printed);
        self.retry_after = response.retry_after_ms.map(Duration::from_millis);
        self.requested_at = Instant::now();
        Ok(response.messages)
    }

    /// Sends a request until it reaches the node that has the session. Any other node behind a load
    /// balancer refuses it without effect, and the client then opens a new connection.
    fn send_to_session(&self, request: &Request<'_>) -> Result<Response, Failure> {
        let mut response = self.client.send_raw(request)?;
        for _ in 1..ATTEMPTS_MAX {
            if !response.is_error("unknown_receipt") {
                break;
            }
            response = self.client.send_raw(request)?;
        }
        Ok(Typed::parse(self.client.parse_response(response)?, request.path)?.body)
    }
}
