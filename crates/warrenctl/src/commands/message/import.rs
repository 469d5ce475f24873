//! `warrenctl message import`: appends the messages in a file to their queues.
//!
//! The file is streamed, in batches of consecutive lines for one queue. A batch is sent only after
//! the previous one was accepted, so the order is kept and a failed import can resume at the first
//! message that was not accepted.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::consent::LossConsent;
use crate::client::{Method, Request, segment};
use crate::commands::Context;
use crate::failure::Failure;
use crate::output;

/// A batch has at most this much text, or else a single message.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// Arguments of `message import`.
#[derive(Debug, clap::Args)]
pub struct Import {
    /// The file that `warren export` or `message consume -o json` wrote, or - for standard input.
    file: PathBuf,
    /// Append all messages to this queue instead of the ones that the file names.
    #[arg(long)]
    queue: Option<String>,
    /// Use this virtual host instead of the ones that the file names.
    #[arg(long)]
    vhost: Option<String>,
    /// Skip this many lines, to resume an import that failed.
    #[arg(long, value_name = "LINES", default_value_t = 0)]
    skip: usize,
    #[command(flatten)]
    consent: LossConsent,
}

/// Consecutive messages for one queue.
#[derive(Default)]
struct Batch {
    /// The API path of the queue.
    queue: String,
    rows: Vec<Value>,
    /// The number of each row's last line.
    last_lines: Vec<usize>,
    bytes: usize,
}

impl Batch {
    /// Removes and returns the second half of the messages.
    fn split(&mut self) -> Self {
        let half = self.rows.len() / 2;
        Self {
            queue: self.queue.clone(),
            rows: self.rows.split_off(half),
            last_lines: self.last_lines.split_off(half),
            bytes: 0,
        }
    }
}

/// The error response to a batch of which the queue has refused some messages.
#[derive(serde::Deserialize)]
struct PartialImport {
    /// The indexes of the others.
    imported: Vec<usize>,
}

/// The progress of an import.
#[derive(Default)]
struct Imported {
    messages: usize,
    /// All messages up to this line are imported.
    last_line: usize,
    /// The last lines of the messages that a queue has accepted after it refused an earlier one.
    later_lines: Vec<usize>,
    queues: BTreeSet<String>,
}

impl Imported {
    /// Counts the messages of a batch that its queue has accepted, given their ascending indexes.
    fn add(&mut self, batch: &Batch, accepted: impl Iterator<Item = usize>) {
        for (count, index) in accepted.enumerate() {
            let Some(&line) = batch.last_lines.get(index) else {
                break;
            };
            match index == count {
                true => self.last_line = line,
                false => self.later_lines.push(line),
            }
            self.messages += 1;
        }
        self.queues.insert(batch.queue.clone());
    }
}

/// Runs `message import`.
pub fn run(context: &Context, options: &Import) -> Result<(), Failure> {
    let mut imported = Imported::default();
    let result = context.with_progress("importing messages", || {
        import_lines(context, options, &mut imported)
    });
    if result.is_err() && imported.messages > 0 {
        output::write_status(&format!(
            "imported {}; resume with --skip {}",
            output::count(imported.messages, "message"),
            imported.last_line.max(options.skip)
        ));
    }
    if !imported.later_lines.is_empty() {
        let lines = Vec::from_iter(imported.later_lines.iter().map(usize::to_string));
        output::write_status(&format!(
            "these later lines are imported too, so remove their messages before you resume: {}",
            lines.join(", ")
        ));
    }
    result?;
    let (messages, queues) = (imported.messages, imported.queues.len());
    let counts = json!({"messages": messages, "queues": queues});
    output::print(context.format, &counts, || {
        let (messages, queues) = (
            output::count(messages, "message"),
            output::count(queues, "queue"),
        );
        format!("{messages} imported into {queues}\n")
    })
}

fn import_lines(
    context: &Context,
    options: &Import,
    imported: &mut Imported,
) -> Result<(), Failure> {
    let name = options.file.display();
    let unreadable = |error| Failure::Input(format!("failed to read {name}: {error}"));
    let lines = open(&options.file)
        .map(warren_text::lines)
        .map_err(unreadable)?;
    let mut lines = lines.zip(1usize..).skip(options.skip);
    let mut batch = Batch::default();
    while let Some((line, number)) = next_message(&mut lines).map_err(unreadable)? {
        let (queue, row) = parse_line(&line, options).map_err(|reason| {
            Failure::Data(format!(
                "line {number} of {name} is not an exported message: {reason}"
            ))
        })?;
        if batch.queue != queue || batch.bytes + line.len() > BATCH_BYTES_MAX {
            send(
                context,
                &options.consent,
                std::mem::take(&mut batch),
                imported,
            )?;
        }
        batch.queue = queue;
        batch.bytes += line.len();
        batch.last_lines.push(number + line.matches('\n').count());
        batch.rows.push(row);
    }
    send(context, &options.consent, batch, imported)
}

fn open(file: &Path) -> io::Result<Box<dyn Read>> {
    if file == Path::new("-") {
        return Ok(Box::new(io::stdin().lock()));
    }
    Ok(Box::new(File::open(file)?))
}

/// Returns the text of the next message and the number of its first line. A message has one line,
/// unless a program such as `jq` has indented it.
fn next_message(
    mut lines: impl Iterator<Item = (io::Result<String>, usize)>,
) -> io::Result<Option<(String, usize)>> {
    let first = lines.find(|(line, _)| !line.as_ref().is_ok_and(|text| text.trim().is_empty()));
    let Some((text, number)) = first else {
        return Ok(None);
    };
    let mut text = text?;
    if text.trim() == "{" {
        let end = text.trim_end().replace('{', "}");
        for (line, _) in lines {
            let line = line?;
            text.extend(["\n", line.as_str()]);
            if line.starts_with(&end) {
                break;
            }
        }
    }
    Ok(Some((text, number)))
}

/// Why a line is not an exported message.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error(transparent)]
    NotJson(#[from] serde_json::Error),
    #[error("expected one JSON object for each message; `jq -c '.[]'` splits an array")]
    NotObject,
    #[error("it has no {0}; add one, or use --{0}")]
    MissingField(&'static str),
    #[error("its payload is shorter than payload_bytes; export it again with a larger --truncate")]
    Truncated,
}

/// Returns the API path of a line's queue, and its message.
fn parse_line(line: &str, options: &Import) -> Result<(String, Value), LineError> {
    if !line.trim_start().starts_with('{') {
        return Err(LineError::NotObject);
    }
    let mut row: Value = serde_json::from_str(line)?;
    let fields = row.as_object_mut().ok_or(LineError::NotObject)?;
    // The node ignores this copy of the message, which could exceed the size limit of a request.
    fields.remove(super::amqp10::SECTIONS);
    let queue = options.queue.as_deref().or(row["queue"].as_str());
    let queue = queue.ok_or(LineError::MissingField("queue"))?;
    let vhost = options.vhost.as_deref().or(row["vhost"].as_str());
    let vhost = vhost.or(options.queue.is_some().then_some("/"));
    let vhost = vhost.ok_or(LineError::MissingField("vhost"))?;
    // Exports name their queue and are complete, so a shorter payload there is an edit. The other
    // commands that print messages shorten long bodies.
    if row["queue"].is_null() && row["payload_bytes"].as_u64() > Some(payload_len(&row) as u64) {
        return Err(LineError::Truncated);
    }
    let path = format!("/api/queues/{}/{}", segment(vhost), segment(queue));
    Ok((path, row))
}

fn payload_len(row: &Value) -> usize {
    let payload = row["payload"].as_str().unwrap_or_default();
    match row["payload_encoding"] == "base64" {
        true => payload.trim_end_matches('=').len() * 3 / 4,
        false => payload.len(),
    }
}

fn send(
    context: &Context,
    consent: &LossConsent,
    mut batch: Batch,
    imported: &mut Imported,
) -> Result<(), Failure> {
    if batch.rows.is_empty() {
        return Ok(());
    }
    let path = format!("{}/import", batch.queue);
    let body = consent.add_to(json!({"messages": batch.rows}));
    let response = context.client.send_raw(&Request {
        body: Some(&body),
        ..Request::new(Method::Post, &path)
    })?;
    // A bounded queue takes all of a batch or nothing, and may have room for a part of it.
    if response.is_error("target_full") && batch.rows.len() > 1 {
        let rest = batch.split();
        send(context, consent, batch, imported)?;
        return send(context, consent, rest, imported);
    }
    if let Ok(PartialImport { imported: accepted }) = serde_json::from_str(&response.text) {
        imported.add(&batch, accepted.into_iter());
    }
    context.client.parse_response(response)?;
    imported.add(&batch, 0..batch.rows.len());
    Ok(())
}
