//! The `Context` that all commands share: the API client, and printing according to the global
//! options. Results go to standard output; status messages and prompts go to standard error.

use std::borrow::Cow;
use std::io::{BufRead as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{listing, rabbitmqctl};
use crate::cli::Format;
use crate::client::{Client, Method, Request};
use crate::failure::Failure;
use crate::output::Table;
use crate::{escape, output};

/// Interval between progress messages.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The API client and output settings that are passed to every command.
pub struct Context {
    /// Client for the selected node.
    pub client: Client,
    /// The output format.
    pub format: Format,
    pub(super) columns: Vec<String>,
    pub(super) sort: Option<String>,
    pub(super) quiet: bool,
    /// Whether lists are printed with a header row.
    pub(super) headings: bool,
    pub(super) yes: bool,
    /// Whether `--watch` repeats the command.
    pub(super) is_watched: bool,
    /// Whether a table that is about to be printed has shortened cells.
    pub(super) has_shortened_cells: AtomicBool,
}

impl Context {
    /// Fetches and prints the object at `path`.
    pub fn show(&self, path: &str) -> Result<(), Failure> {
        self.print_object(&self.client.get(path, &[])?)
    }

    /// Fetches the list at `path`, and prints it with [`Self::print_narrowed_list`].
    pub fn list(&self, path: &str, columns: &[&str], wide_only: &[&str]) -> Result<(), Failure> {
        self.print_narrowed_list(&self.client.get(path, &[])?, path, columns, wide_only)
    }

    /// Fetches a list of large rows with only the fields that are printed, and those in `needed`.
    /// `columns` is the default that `--columns` overrides.
    pub fn fetch_printed_fields(
        &self,
        path: &str,
        columns: &[&str],
        needed: &[&str],
    ) -> Result<Value, Failure> {
        if self.format != Format::Json || !self.columns.is_empty() {
            let mut fields = needed.to_vec();
            if self.columns.is_empty() {
                fields.extend(columns);
            }
            // A key may contain dots, so a nested column needs its whole field.
            let whole = |column| str::split(column, '.').next();
            fields.extend(self.named_columns().filter_map(whole));
            let response = self.client.get(path, &[("columns", &fields.join(","))])?;
            // The error for an unknown column lists the fields of a whole row.
            if self
                .validate_columns(listing::rows(&response, path)?, path, columns)
                .is_ok()
            {
                return Ok(response);
            }
        }
        self.client.get(path, &[])
    }

    /// Returns the columns in `--columns` and `--sort`.
    fn named_columns(&self) -> impl Iterator<Item = &str> {
        let sort = self.sort.iter().map(|by| output::sort_column(by));
        self.columns.iter().map(String::as_str).chain(sort)
    }

    fn validate_columns(
        &self,
        rows: &[Value],
        path: &str,
        columns: &[&str],
    ) -> Result<(), Failure> {
        let mut static_columns = rabbitmqctl::api_fields(path);
        static_columns.extend(columns);
        self.named_columns()
            .try_for_each(|column| listing::validate_column(column, rows, &static_columns))
    }

    /// Prints a list response, applying `--sort`. `columns` is the default that `--columns`
    /// overrides.
    pub fn print_list(
        &self,
        response: &Value,
        path: &str,
        columns: &[&str],
    ) -> Result<(), Failure> {
        self.print_narrowed_list(response, path, columns, &[])
    }

    /// Like `print_list`, but the default table omits the columns in `wide_only`.
    pub fn print_narrowed_list(
        &self,
        response: &Value,
        path: &str,
        columns: &[&str],
        wide_only: &[&str],
    ) -> Result<(), Failure> {
        let mut rows = Cow::Borrowed(listing::rows(response, path)?);
        self.validate_columns(&rows, path, columns)?;
        if let Some(sort) = &self.sort {
            output::sort(rows.to_mut(), sort);
        }
        if self.format == Format::Table && self.columns.is_empty() {
            // Show the column that explains the order of the rows.
            let sorted_by = self.sort.as_deref().map(output::sort_column);
            let (mut columns, mut wide_only) = (columns.to_vec(), wide_only.to_vec());
            wide_only.retain(|column| Some(*column) != sorted_by);
            columns.extend(sorted_by.filter(|by| !columns.contains(by) && !self.quiet));
            let table = self.table(&columns, &wide_only, &rows);
            let lines = table
                .split_inclusive('\n')
                .skip(usize::from(!self.headings));
            output::write(&lines.collect::<String>())?;
            self.mention_shortened_cells();
            return Ok(());
        }
        let chosen: Vec<&str> = if self.columns.is_empty() {
            columns.to_vec()
        } else {
            self.columns.iter().map(String::as_str).collect()
        };
        output::print_list(
            self.format,
            &rows,
            &chosen,
            !self.columns.is_empty(),
            self.headings,
        )
    }

    /// Formats a table. The default format omits the columns in `wide_only` and shortens long
    /// cells. With `--quiet` it does neither and adds no units, because a script may read the fields
    /// by position.
    pub fn table(&self, columns: &[&str], wide_only: &[&str], rows: &[Value]) -> String {
        if self.quiet {
            return Table::exact(columns, rows).to_string();
        }
        if self.format != Format::Table {
            return Table::from_objects(columns, rows).to_string();
        }
        let mut table = narrow_table(columns, wide_only, rows);
        self.has_shortened_cells
            .fetch_or(table.fit(), Ordering::Relaxed);
        table.to_string()
    }

    /// Returns whether the default table would shorten none of its cells.
    pub fn fits(columns: &[&str], wide_only: &[&str], rows: &[Value]) -> bool {
        !narrow_table(columns, wide_only, rows).fit()
    }

    /// Prints `response` as JSON or CSV, or else the result of `text`, which may call `table`.
    pub fn print_text(
        &self,
        response: &Value,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        output::print(self.format, response, text)?;
        self.mention_shortened_cells();
        Ok(())
    }

    fn mention_shortened_cells(&self) {
        if self.has_shortened_cells.swap(false, Ordering::Relaxed) {
            self.print_status("some values are shortened; -o wide shows them in full");
        }
    }

    /// Prints one object, as an indented tree in the table formats.
    pub fn print_object(&self, response: &Value) -> Result<(), Failure> {
        output::print(self.format, response, || output::format_tree(response))
    }

    /// Sends a change and prints `done`, followed by any arguments that the node reported as having
    /// no effect.
    pub fn send_change(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        done: &str,
    ) -> Result<(), Failure> {
        let request = Request {
            body,
            ..Request::new(method, path)
        };
        self.send_change_request(&request, done)
    }

    /// Like `send_change`, for a request with a query or headers.
    pub fn send_change_request(&self, request: &Request<'_>, done: &str) -> Result<(), Failure> {
        let response = self.client.send_raw(request)?;
        let without_effect = response.without_effect.clone();
        self.client.parse_response(response)?;
        self.print_status(done);
        if let Some(names) = without_effect {
            self.print_status(&format!("accepted but has no effect: {names}"));
        }
        Ok(())
    }

    /// Deletes the resource at `path` without prompting.
    pub fn delete_resource(&self, path: &str, description: &str) -> Result<(), Failure> {
        self.send_change(
            Method::Delete,
            path,
            None,
            &format!("{description} removed"),
        )
    }

    /// Prints a status message to standard error unless `--quiet` is set.
    pub fn print_status(&self, message: &str) {
        if !self.quiet {
            output::write_status(message);
        }
    }

    /// Runs `work` and periodically prints the elapsed time until it finishes.
    pub fn with_progress<T>(&self, label: &str, work: impl FnOnce() -> T) -> T {
        with_progress(label, self.quiet, work)
    }

    /// Prompts for confirmation of a destructive action unless `--yes` is set.
    pub fn confirm(&self, prompt: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let (mut err, prompt) = (std::io::stderr().lock(), escape::for_terminal(prompt));
        let prompted = write!(err, "{prompt}? [y/N] ").and_then(|()| err.flush());
        let mut line = String::new();
        // A failed prompt or end of input counts as "no".
        let read_result = prompted.and_then(|()| std::io::stdin().lock().read_line(&mut line));
        if read_result.is_ok() && matches!(line.trim(), "y" | "Y" | "yes") {
            return Ok(());
        }
        Err(Failure::Usage(
            "not confirmed, no changes made; use --yes to skip the prompt".to_owned(),
        ))
    }

    /// Like [`Self::confirm`], and adds the number of messages at stake. A failure to count them must
    /// not prevent the change, which reports its own errors.
    pub fn confirm_counted(
        &self,
        prompt: &str,
        count: impl FnOnce() -> Option<u64>,
    ) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let messages = match count() {
            Some(messages) => output::count(messages as usize, "message"),
            None => "the messages could not be counted".to_owned(),
        };
        self.confirm(&format!("{prompt} ({messages})"))
    }
}

/// Like [`Context::with_progress`], for a command that needs no cluster.
pub(super) fn with_progress<T>(label: &str, quiet: bool, work: impl FnOnce() -> T) -> T {
    if quiet {
        return work();
    }
    let (working, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let started = Instant::now();
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let seconds = started.elapsed().as_secs();
                output::write_status(&format!("{label}: {seconds} s elapsed"));
            }
        });
        let result = work();
        drop(working);
        result
    })
}

/// Returns the table without the columns in `wide_only`.
fn narrow_table(columns: &[&str], wide_only: &[&str], rows: &[Value]) -> Table {
    let mut columns = columns.to_vec();
    columns.retain(|column| !wide_only.contains(column));
    Table::from_objects(&columns, rows)
}
