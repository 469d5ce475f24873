//! Command dispatch, and the `Context` that all commands share.
//!
//! Each noun has a module that defines the options of its verbs, calls the API and prints the
//! response. `main` calls `run`, which also implements `--watch`. Results go to standard output;
//! status messages and prompts go to standard error.

pub mod arguments;
pub mod clients;
pub mod cluster;
pub mod definitions;
pub mod doctor;
pub mod links;
mod listing;
pub mod local;
pub mod message;
pub mod migrate;
pub mod rabbitmqctl;
pub mod routing;
pub mod topology;
pub mod trace;
pub mod users;

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cli::{Arguments, Format, Noun};
use crate::client::{Client, Method, Request};
use crate::failure::Failure;
use crate::output::Table;
use crate::{escape, output, profile};
use clients::{channel, connection, consumer};
use cluster::{check, log, new_cluster, node, ring};
use local::{cert, completions, config, manual};
use topology::{binding, exchange, limit, parameter, policy, queue, stream, vhost};
use users::{auth, password, permission, topic_permission, user};

/// The API client and output settings that are passed to every command.
pub struct Context {
    /// Client for the selected node.
    pub client: Client,
    /// The output format.
    pub format: Format,
    columns: Vec<String>,
    sort: Option<String>,
    quiet: bool,
    /// Whether lists are printed with a header row.
    headings: bool,
    yes: bool,
    /// Whether a table that is about to be printed has shortened cells.
    has_shortened_cells: AtomicBool,
}

impl Context {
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
        let mut rows = listing::rows(response, path)?.to_vec();
        let mut static_columns = rabbitmqctl::api_fields(path);
        static_columns.extend(columns);
        let sort = self.sort.iter().map(|by| output::sort_column(by));
        for column in self.columns.iter().map(String::as_str).chain(sort) {
            listing::validate_column(column, &rows, &static_columns)?;
        }
        if let Some(sort) = &self.sort {
            output::sort(&mut rows, sort);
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
    /// cells. With `--quiet` it does neither, because a script may read the fields by position.
    pub fn table(&self, columns: &[&str], wide_only: &[&str], rows: &[Value]) -> String {
        if self.format != Format::Table || self.quiet {
            return Table::from_objects(columns, rows).to_string();
        }
        let mut columns = columns.to_vec();
        columns.retain(|column| !wide_only.contains(column));
        let mut table = Table::from_objects(&columns, rows);
        self.has_shortened_cells
            .fetch_or(table.fit(), Ordering::Relaxed);
        table.to_string()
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
        if self.quiet {
            return work();
        }
        let (working, ended) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let started = Instant::now();
                while ended.recv_timeout(PROGRESS_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout)
                {
                    let seconds = started.elapsed().as_secs();
                    output::write_status(&format!("{label}: {seconds} s elapsed"));
                }
            });
            let result = work();
            drop(working);
            result
        })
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
}

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Read-only verbs, which `--watch` may repeat.
const READ_ONLY_VERBS: &[&str] = &[
    "doctor",
    "list",
    "show",
    "status",
    "health",
    "plan",
    "digest",
    "diff",
    "explain",
    "quorum-status",
    "lag",
    "offsets",
    "publishers",
    "consumers",
    "check",
];

/// Runs the command, repeatedly if `--watch` is set. `verb` is the name of the innermost
/// subcommand.
pub fn run(arguments: &Arguments, verb: &str) -> Result<(), Failure> {
    let Some(interval) = arguments.watch else {
        return run_once(arguments);
    };
    let is_read_only = READ_ONLY_VERBS.contains(&verb)
        || verb.starts_with("list_")
        || verb.ends_with("_status")
        || matches!(verb, "status" | "ping");
    if !is_read_only {
        return Err(Failure::Usage(format!(
            "--watch requires a read-only command, and `{verb}` is not one"
        )));
    }
    let on_terminal = std::io::stdout().is_terminal();
    let mut succeeded_once = false;
    loop {
        if on_terminal {
            output::clear_screen()?;
        }
        match run_once(arguments) {
            Ok(()) => succeeded_once = true,
            // Keep watching: the object may be deleted and recreated, and a restarting node has not
            // loaded its users yet.
            Err(failure) if succeeded_once && !matches!(failure, Failure::Output(_)) => {
                output::write_status(&format!("warrenctl: {failure}"));
            }
            Err(failure @ (Failure::Unavailable(_) | Failure::Unhealthy(_))) => {
                output::write_status(&format!("warrenctl: {failure}"));
            }
            Err(failure) => return Err(failure),
        }
        if output::stdout_closed() {
            return Ok(());
        }
        std::thread::sleep(interval);
    }
}

fn run_once(arguments: &Arguments) -> Result<(), Failure> {
    // These commands run locally and need no client.
    if let Noun::Password(verb) = &arguments.noun {
        return password::run(verb);
    }
    if let Noun::Completions(options) = &arguments.noun {
        return completions::run(options);
    }
    if let Noun::Config(verb) = &arguments.noun {
        return config::run(verb);
    }
    if let Noun::Manual(options) = &arguments.noun {
        return manual::run(options);
    }
    if let Noun::Cluster(cluster::Verb::New(options)) = &arguments.noun {
        return new_cluster::run(options, arguments.quiet);
    }
    if let Noun::Cert(verb) = &arguments.noun {
        return cert::run(verb, arguments.quiet);
    }
    let context = Context {
        client: Client::new(
            &profile::resolve(&arguments.connection)?,
            arguments.deadline,
        )?,
        format: arguments.output,
        columns: arguments.columns.clone(),
        sort: arguments.sort.clone(),
        quiet: arguments.quiet,
        headings: !arguments.quiet,
        yes: arguments.yes,
        has_shortened_cells: AtomicBool::new(false),
    };
    let result = match &arguments.noun {
        Noun::Doctor(options) => doctor::run(&context, options),
        Noun::Trace(options) => trace::run(&context, options),
        Noun::Cluster(verb) => cluster::run(&context, verb),
        Noun::Stream(verb) => stream::run(&context, verb),
        Noun::SuperStream(verb) => stream::run_super(&context, verb),
        Noun::Ring(verb) => ring::run(&context, verb),
        Noun::Routing(verb) => routing::run(&context, verb),
        Noun::Exchange(verb) => exchange::run(&context, verb),
        Noun::Queue(verb) => queue::run(&context, verb),
        Noun::Binding(verb) => binding::run(&context, verb),
        Noun::Vhost(verb) => vhost::run(&context, verb),
        Noun::Auth(verb) => auth::run(&context, verb),
        Noun::User(verb) => user::run(&context, verb),
        Noun::Permission(verb) => permission::run(&context, verb),
        Noun::TopicPermission(verb) => topic_permission::run(&context, verb),
        Noun::Policy(verb) => policy::run(&context, policy::PolicyKind::Policy, verb),
        Noun::OperatorPolicy(verb) => policy::run(&context, policy::PolicyKind::Operator, verb),
        Noun::Limit(verb) => limit::run(&context, verb),
        Noun::Parameter(verb) => parameter::run(&context, verb),
        Noun::Shovel(verb) => links::shovel::run(&context, verb),
        Noun::Federation(verb) => links::federation::run(&context, verb),
        Noun::Connection(verb) => connection::run(&context, verb),
        Noun::Channel(verb) => channel::run(&context, verb),
        Noun::Consumer(verb) => consumer::run(&context, verb),
        Noun::Node(verb) => node::run(&context, verb),
        Noun::Message(verb) => message::run(&context, verb),
        Noun::Definitions(verb) => definitions::run(&context, verb),
        Noun::Migrate(verb) => migrate::run(&context, verb),
        Noun::Check(options) => check::run(&context, options),
        Noun::Alias(command) => rabbitmqctl::run(&context, command, &arguments.rabbitmqctl_options),
        Noun::Log(verb) => log::run(&context, verb),
        Noun::Password(verb) => password::run(verb),
        Noun::Cert(verb) => cert::run(verb, arguments.quiet),
        Noun::Config(verb) => config::run(verb),
        Noun::Manual(options) => manual::run(options),
        Noun::Completions(options) => completions::run(options),
    };
    result.map_err(
        |failure| match (failure, new_password_hint(&arguments.noun)) {
            (Failure::Login { refused, .. }, Some(hint)) if arguments.password_without_user => {
                Failure::Login { refused, hint }
            }
            (failure, _) => failure,
        },
    )
}

/// Returns a login hint for commands that set a user's password, because `--password` is easily
/// mistaken for the new password.
fn new_password_hint(noun: &Noun) -> Option<&'static str> {
    if let Noun::User(user::Verb::Declare(_) | user::Verb::ChangePassword(_)) = noun {
        return Some(
            "--password is your own login password; set the user's new password with --new-password or --password-stdin",
        );
    }
    if let Noun::Alias(rabbitmqctl::Command::AddUser(_) | rabbitmqctl::Command::ChangePassword(_)) =
        noun
    {
        return Some(
            "--password is your own login password; put the user's new password after the user name, or omit it to be prompted",
        );
    }
    None
}
