//! Drives a pass over a queue's messages as a series of short requests, and reports its progress.
//! The node does nothing between the requests, so the pass ends with the command.

use std::sync::Barrier;
use std::time::Instant;

use serde_json::{Value, json};
use warren_api_types::queues::BulkResult;

use crate::client::{Method, Request};
use crate::commands::context::PROGRESS_INTERVAL;
use crate::commands::follow::Stop;
use crate::commands::{Context, listing};
use crate::failure::Failure;
use crate::output;

/// The duration of one request, and thus the time until an interruption takes effect.
const WORK_TIME: (&str, &str) = ("work_ms", "1000");

/// Collects up to `count` messages that meet the conditions in `body`. After a failure or an
/// interruption, `found` has the matches so far.
pub(super) fn search(
    context: &Context,
    path: &str,
    body: &Value,
    (count, truncate): (u32, u32),
    found: &mut Vec<Value>,
) -> Result<(), Failure> {
    // A handler would outlast this search, and catch the signal that ends `--watch`.
    let stop = (!context.is_watched).then(Stop::on_signal).transpose()?;
    let mut from = None::<String>;
    let (mut progress, truncate) = (Progress::new(context, "found"), truncate.to_string());
    loop {
        let wanted = (count as usize - found.len()).to_string();
        let mut query = vec![
            WORK_TIME,
            ("count", wanted.as_str()),
            ("truncate", truncate.as_str()),
        ];
        query.extend(from.as_deref().map(|from| ("from", from)));
        let request = Request {
            query: &query,
            body: Some(body),
            ..Request::new(Method::Post, path)
        };
        let page = uninterrupted(|| context.client.send_request(&request))?;
        found.extend_from_slice(listing::rows(&page["messages"], path)?);
        from = page["from"].as_str().map(str::to_owned);
        report_unsearched(context, page["unsearched"].as_u64());
        if from.is_none() || found.len() >= count as usize {
            return Ok(());
        }
        if stop.as_ref().is_some_and(Stop::is_due) {
            let reason = "interrupted; more messages may match";
            return Err(Failure::Unavailable(reason.to_owned()));
        }
        progress.update(
            page["examined"].as_u64(),
            page["total"].as_u64(),
            found.len() as u64,
        );
    }
}

/// Repeats a bulk request until it completes, fails or is interrupted, and prints how many messages
/// were `done`.
pub(super) fn change(
    context: &Context,
    (method, path): (Method, &str),
    mut body: Option<Value>,
    done: &str,
) -> Result<(), Failure> {
    let limit = body.as_ref().and_then(|body| body["count"].as_u64());
    let (stop, mut progress) = (Stop::on_signal()?, Progress::new(context, done));
    let mut sum = BulkResult::default();
    let failure = loop {
        if let (Some(body), Some(limit)) = (&mut body, limit) {
            body["count"] = limit.saturating_sub(sum.messages).into();
        }
        let mut query = vec![WORK_TIME];
        query.extend(sum.from.as_deref().map(|from| ("from", from)));
        let request = Request {
            query: &query,
            body: body.as_ref(),
            ..Request::new(method, path)
        };
        let part = match uninterrupted(|| context.client.send_typed::<BulkResult>(&request)) {
            Ok(response) => response.body,
            Err(failure) => break failure,
        };
        let (examined, total) = (part.examined, part.total);
        report_unsearched(context, part.unsearched);
        add(&mut sum, part);
        if sum.from.is_none() {
            return print_counts(context, &sum, done);
        }
        if stop.is_due() {
            print_counts(context, &sum, done)?;
            let reason = "interrupted; repeat the command for the remaining messages";
            return Err(Failure::Unavailable(reason.to_owned()));
        }
        progress.update(examined, total, sum.messages);
    };
    if sum.messages > 0 {
        let messages = output::count(sum.messages as usize, "message");
        context.print_status(&format!("at least {messages} {done} before the failure"));
    }
    Err(failure)
}

/// Sends a request from another thread. A signal goes to the main thread, where it would abort the
/// read of the response.
fn uninterrupted<T: Send>(send: impl FnOnce() -> T + Send) -> T {
    // The main thread blocks signals during `spawn`, so until then they go to the new thread.
    let spawned = Barrier::new(2);
    let sent = std::thread::scope(|scope| {
        let sender = scope.spawn(|| {
            spawned.wait();
            send()
        });
        spawned.wait();
        sender.join()
    });
    sent.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn add(sum: &mut BulkResult, part: BulkResult) {
    sum.messages += part.messages;
    (sum.more, sum.from) = (part.more, part.from);
    for (name, target) in part.bounded_targets.into_iter().flatten() {
        let targets = sum.bounded_targets.get_or_insert_default().entry(name);
        targets
            .and_modify(|total| total.add(target.messages, target.bytes))
            .or_insert(target);
    }
    for (totals, counts) in [
        (&mut sum.queues, part.queues),
        (&mut sum.missing, part.missing),
    ] {
        let Some(counts) = counts else { continue };
        let totals = totals.get_or_insert_default();
        for (name, count) in counts {
            *totals.entry(name).or_default() += count;
        }
    }
}

fn print_counts(context: &Context, result: &BulkResult, done: &str) -> Result<(), Failure> {
    output::print(context.format, &json!(result), || {
        let messages = output::count(result.messages as usize, "message");
        let mut text = format!("{messages} {done}\n");
        for (counts, label) in [
            (&result.queues, "to queue"),
            (&result.missing, "not returned: missing queue"),
        ] {
            for (name, count) in counts.iter().flatten() {
                text += &format!("  {count} {label} '{}'\n", output::cell_of(name));
            }
        }
        let targets = result.bounded_targets.iter().flatten();
        for (name, target) in targets.filter(|(_, target)| target.excess > 0) {
            let (fate, when) = match target.expires {
                true => ("would expire at once in", "at the first of them"),
                false => ("beyond the length limit of", "when that queue is full"),
            };
            text += &format!(
                "  {} {fate} queue '{}'; without --allow-loss, the command stops {when}\n",
                target.excess,
                output::cell_of(name)
            );
        }
        text
    })
}

fn report_unsearched(context: &Context, count: Option<u64>) {
    if let Some(count) = count {
        let noun = "unacknowledged, delayed or parked message";
        context.print_status(&format!(
            "not searched: {}",
            output::count(count as usize, noun)
        ));
    }
}

struct Progress<'a> {
    context: &'a Context,
    done: &'a str,
    examined: u64,
    /// The number of messages when the pass began.
    total: Option<u64>,
    due: Instant,
}

impl<'a> Progress<'a> {
    fn new(context: &'a Context, done: &'a str) -> Self {
        Self {
            context,
            done,
            examined: 0,
            total: None,
            due: Instant::now(),
        }
    }

    /// Adds the figures of one response. `selected` counts all responses.
    fn update(&mut self, examined: Option<u64>, total: Option<u64>, selected: u64) {
        self.examined += examined.unwrap_or(0);
        self.total = self.total.or(total);
        if Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + PROGRESS_INTERVAL;
        let (examined, done) = (self.examined, self.done);
        self.context.print_status(&match self.total {
            Some(total) => {
                let total = total.max(examined);
                format!("examined {examined} of {total} messages; {selected} {done}")
            }
            None => format!("{selected} {done}"),
        });
    }
}
