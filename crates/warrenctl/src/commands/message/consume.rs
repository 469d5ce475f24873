//! `warrenctl message consume`: prints a queue's messages and removes them.
//!
//! A message is acknowledged only after its line has [reached its destination](handoff). However the
//! command ends, the node requeues the others. A message can therefore be printed twice, but not lost.
//!
//! A second thread writes the output, so that a slow reader neither lets the session expire nor
//! delays an interrupt.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli;
use crate::client::{Client, Method, Request};
use crate::commands::Context;
use crate::commands::follow::{LinePrinter, POLL_INTERVAL, Stop};
use crate::commands::listing::VhostResource;
use crate::failure::Failure;
use crate::output::{self, handoff};

/// The columns of the default format and of CSV. Only JSON has all that an import needs.
const COLUMNS: [&str; 6] = [
    "exchange",
    "routing_key",
    "redelivered",
    "properties",
    "payload_encoding",
    "payload",
];
const OTHER_COLUMNS: [&str; 8] = [
    "payload_bytes",
    "message_count",
    "vhost",
    "queue",
    "properties_base64",
    "exchange_base64",
    "routing_key_base64",
    "native_base64",
];
/// Maximum messages per request.
const BATCH_MAX: u64 = 100;
/// The longest time between two requests. The node ends a session after 30 s.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

/// Arguments of `message consume`.
#[derive(Debug, clap::Args)]
pub struct Consume {
    #[command(flatten)]
    queue: VhostResource,
    /// Stop after this many messages.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop after SECONDS.
    #[arg(long, value_name = "SECONDS", value_parser = cli::seconds)]
    duration: Option<Duration>,
    /// Stop when the queue has no message to deliver.
    #[arg(long)]
    until_empty: bool,
}

/// Consumes until a limit is reached, a signal arrives or the output ends.
pub fn run(context: &Context, options: &Consume) -> Result<(), Failure> {
    let writer = Writer::start(LinePrinter::checked(context, &COLUMNS, &OTHER_COLUMNS)?);
    let stop = Stop::on_signal()?;
    let mut session = Session {
        client: context.client.clone(),
        path: format!("{}/consume", options.queue.path("queues")),
        receipt: None,
        printed: 0,
        acknowledged: 0,
        requested_at: Instant::now(),
    };
    session.fetch(0)?;
    context.print_status("waiting for messages; press Ctrl-C to stop");
    let consumed = consume(
        &mut session,
        &writer,
        options,
        &stop.or_after(options.duration),
    );
    let closed = session.close();
    let messages = |count: u64| output::count(count as usize, "message");
    context.print_status(&format!("{} consumed", messages(session.acknowledged)));
    if session.printed > session.acknowledged {
        let unsure = messages(session.printed - session.acknowledged);
        output::write_status(&format!("the last {unsure} may be delivered again"));
    }
    consumed.and(closed)
}

fn consume(
    session: &mut Session,
    writer: &Writer,
    options: &Consume,
    stop: &Stop,
) -> Result<(), Failure> {
    let limit = options.count.unwrap_or(u64::MAX);
    while session.printed < limit && !stop.is_due() {
        // Batches start small, so that few messages are requeued for a reader such as `head`.
        let count = session
            .printed
            .clamp(1, BATCH_MAX)
            .min(limit - session.printed);
        let messages = match session.fetch(count) {
            Ok(messages) => messages,
            Err(failure) if session.printed > session.acknowledged => return Err(failure),
            Err(failure) => {
                stop.await_retry(&mut session.client, failure)?;
                continue;
            }
        };
        if messages.is_empty() && options.until_empty {
            break;
        } else if messages.is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
        for message in messages {
            if stop.is_due() || !writer.print(message, session, stop)? {
                return Ok(());
            }
            session.printed += 1;
        }
    }
    Ok(())
}

/// The thread that writes the output.
struct Writer {
    messages: mpsc::Sender<Value>,
    results: mpsc::Receiver<Result<bool, Failure>>,
}

impl Writer {
    fn start(mut printer: LinePrinter) -> Self {
        let ((messages, input), (report, results)) = (mpsc::channel(), mpsc::channel());
        std::thread::spawn(move || {
            input.into_iter().try_for_each(|message| {
                report.send(
                    printer
                        .print(&message)
                        .and_then(|()| handoff::await_reader()),
                )
            })
        });
        Self { messages, results }
    }

    /// Prints a message, and renews the session meanwhile. Returns whether the line has arrived.
    fn print(&self, message: Value, session: &mut Session, stop: &Stop) -> Result<bool, Failure> {
        let ended = || Failure::Output("the writing thread has ended".to_owned());
        self.messages.send(message).map_err(|_| ended())?;
        loop {
            if session.requested_at.elapsed() >= RENEW_INTERVAL {
                session.fetch(0)?;
            }
            // Checked before the wait, so that the thread has time to report a line just read.
            let is_last_wait = stop.is_due();
            match self.results.recv_timeout(POLL_INTERVAL) {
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
struct Session {
    client: Client,
    path: String,
    /// `None` before the first request and after a failed one.
    receipt: Option<String>,
    printed: u64,
    acknowledged: u64,
    requested_at: Instant,
}

#[derive(Deserialize)]
struct Response {
    receipt: Option<String>,
    messages: Vec<Value>,
}

impl Session {
    fn fetch(&mut self, count: u64) -> Result<Vec<Value>, Failure> {
        self.request(json!({"count": count}))
    }

    fn close(&mut self) -> Result<(), Failure> {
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
        let response = self.client.send_typed::<Response>(&request)?.body;
        (self.receipt, self.acknowledged) = (response.receipt, self.printed);
        self.requested_at = Instant::now();
        Ok(response.messages)
    }
}
