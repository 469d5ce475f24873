//! `warrenctl message import`: appends the messages of an offline export to their queues.
//!
//! The file is streamed, in batches of consecutive lines for one queue. A batch is sent only after
//! the previous one was accepted, so the order is kept and a failed import can resume at its batch.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::client::{Method, segment};
use crate::commands::Context;
use crate::failure::Failure;
use crate::output;

/// A batch has at most this much text, or else a single message.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// Arguments of `message import`.
#[derive(Debug, clap::Args)]
pub struct Import {
    /// The file that `warren export` or `message consume -o json` wrote.
    file: PathBuf,
    /// Skip the first LINES messages, to resume an import that failed.
    #[arg(long, value_name = "LINES", default_value_t = 0)]
    skip: usize,
}

/// Consecutive messages for one queue.
#[derive(Default)]
struct Batch {
    /// The API path of the queue.
    queue: String,
    rows: Vec<Value>,
    bytes: usize,
}

/// The progress of an import.
#[derive(Default)]
struct Imported {
    messages: usize,
    queues: BTreeSet<String>,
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
            options.skip + imported.messages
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
    let lines = BufReader::new(File::open(&options.file).map_err(unreadable)?).lines();
    let mut batch = Batch::default();
    for (line, number) in lines.zip(1usize..).skip(options.skip) {
        let line = line.map_err(unreadable)?;
        let (queue, row) = parse_line(&line).map_err(|reason| {
            Failure::Data(format!(
                "line {number} of {name} is not an exported message: {reason}"
            ))
        })?;
        if batch.queue != queue || batch.bytes + line.len() > BATCH_BYTES_MAX {
            send(context, std::mem::take(&mut batch), imported)?;
        }
        batch.queue = queue;
        batch.bytes += line.len();
        batch.rows.push(row);
    }
    send(context, batch, imported)
}

/// Why a line is not an exported message.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error(transparent)]
    NotJson(#[from] serde_json::Error),
    #[error("it has no {0}")]
    MissingField(&'static str),
}

/// Returns the API path of a line's queue, and its message.
fn parse_line(line: &str) -> Result<(String, Value), LineError> {
    let mut row: Value = serde_json::from_str(line)?;
    if let Some(fields) = row.as_object_mut() {
        // The node ignores this copy of the message, which could exceed the size limit of a request.
        fields.remove(super::amqp10::SECTIONS);
    }
    let name = |key| {
        row[key]
            .as_str()
            .map(segment)
            .ok_or(LineError::MissingField(key))
    };
    Ok((
        format!("/api/queues/{}/{}", name("vhost")?, name("queue")?),
        row,
    ))
}

fn send(context: &Context, batch: Batch, imported: &mut Imported) -> Result<(), Failure> {
    let count = batch.rows.len();
    if count > 0 {
        let (path, body) = (
            format!("{}/import", batch.queue),
            json!({"messages": batch.rows}),
        );
        context.client.send(Method::Post, &path, Some(&body))?;
        imported.messages += count;
        imported.queues.insert(batch.queue);
    }
    Ok(())
}
