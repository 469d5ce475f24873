//! Keeps the most recent log lines in memory and serves them at `GET /api/log`.
//!
//! The buffer is process-wide, like the log itself. The server fills it by writing to [`LogWriter`]
//! in addition to its normal log output; otherwise it stays empty. It is limited in both lines and
//! bytes. Lines are numbered, so a client that follows the log can detect that some were evicted.

use crate::error::Error;
use crate::server::extract::{NodeState, QueryParams};
use axum::Json;
use axum::extract::State;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use warren_api_types::cluster::{Log, LogLine};

/// Maximum number of buffered lines.
const LINES_MAX: usize = 5_000;
/// Maximum total size of the buffered lines.
const BYTES_MAX: usize = 2 << 20;
/// Lines longer than this are truncated.
const LINE_BYTES_MAX: usize = 8 << 10;
/// Maximum number of lines in one response.
const RESPONSE_LINES_MAX: usize = 1_000;

static LOG_BUFFER: Mutex<LogBuffer> = Mutex::new(LogBuffer::new());

/// A writer that appends to the in-memory log buffer. Each write must consist of whole lines.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let mut lines = LOG_BUFFER.lock();
        text.lines().for_each(|line| lines.push(line));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct LogBuffer {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of the next line. Numbering starts at 1.
    next: u64,
}

impl LogBuffer {
    const fn new() -> Self {
        Self {
            lines: VecDeque::new(),
            bytes: 0,
            next: 1,
        }
    }

    fn push(&mut self, line: &str) {
        let line = &line[..line.floor_char_boundary(LINE_BYTES_MAX)];
        self.lines.push_back(line.to_owned());
        self.bytes += line.len();
        self.next += 1;
        while self.lines.len() > LINES_MAX || self.bytes > BYTES_MAX {
            self.bytes -= self.lines.pop_front().map_or(0, |line| line.len());
        }
    }

    /// Returns the number of the oldest buffered line.
    fn first(&self) -> u64 {
        self.next - self.lines.len() as u64
    }

    /// Returns up to `limit` numbered lines, oldest first, starting at `since`. Without `since`,
    /// returns the most recent lines.
    fn read_since(&self, since: Option<u64>, limit: usize) -> Vec<(u64, &str)> {
        let tail_start = self.next.saturating_sub(limit as u64);
        let from = since.unwrap_or(tail_start).max(self.first());
        let skipped = usize::try_from(from - self.first()).unwrap_or(usize::MAX);
        let selected = self.lines.iter().skip(skipped).take(limit);
        (from..).zip(selected.map(String::as_str)).collect()
    }
}

/// `GET /api/log?since=NUMBER&limit=LINES`: returns lines starting at `since`, or the most recent
/// ones.
pub(crate) async fn tail(
    State(node): NodeState,
    parameters: QueryParams,
) -> Result<Json<Log>, Error> {
    let since: Option<u64> = parameters.number("since")?;
    let limit = parameters
        .number("limit")?
        .unwrap_or(100)
        .clamp(1, RESPONSE_LINES_MAX);
    let lines = LOG_BUFFER.lock();
    let found = lines.read_since(since, limit);
    let next = found.last().map_or_else(
        || since.unwrap_or(lines.next).min(lines.next),
        |(number, _)| number + 1,
    );
    let line = |(number, text): (u64, &str)| LogLine {
        number,
        text: text.to_owned(),
    };
    let lost = since.map_or(0, |since| lines.first().saturating_sub(since.max(1)));
    Ok(Json(Log {
        node: node.name().to_owned(),
        lines: found.into_iter().map(line).collect(),
        next,
        lost,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(lines: &LogBuffer, since: Option<u64>, limit: usize) -> Vec<u64> {
        lines
            .read_since(since, limit)
            .iter()
            .map(|line| line.0)
            .collect()
    }

    #[test]
    fn buffer_keeps_and_numbers_latest_lines() {
        let mut lines = LogBuffer::new();
        assert!(numbers(&lines, None, 5).is_empty() && numbers(&lines, Some(7), 5).is_empty());
        (0..LINES_MAX + 10).for_each(|line| lines.push(&line.to_string()));
        let last = LINES_MAX as u64 + 10;
        assert_eq!((lines.first(), lines.next), (11, last + 1));
        assert_eq!(numbers(&lines, None, 2), [last - 1, last]);
        assert_eq!(
            numbers(&lines, Some(1), 2),
            [11, 12],
            "reading starts at the oldest buffered line"
        );
        assert_eq!(
            lines.read_since(Some(last), 5),
            [(last, &*(last - 1).to_string())]
        );
        assert!(numbers(&lines, Some(last + 1), 5).is_empty());
        assert!(numbers(&lines, Some(u64::MAX), 5).is_empty());
    }

    #[test]
    fn buffer_is_limited_in_bytes() {
        let mut lines = LogBuffer::new();
        let long = "\u{fc}".repeat(LINE_BYTES_MAX);
        (0..BYTES_MAX / LINE_BYTES_MAX * 2).for_each(|_| lines.push(&long));
        assert!(lines.bytes <= BYTES_MAX && lines.lines.len() >= BYTES_MAX / LINE_BYTES_MAX - 1);
        assert_eq!(lines.lines.back().map(String::len), Some(LINE_BYTES_MAX));
    }
}
