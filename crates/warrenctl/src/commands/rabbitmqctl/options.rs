//! Options common to all rabbitmqctl-compatible commands.
//!
//! They keep rabbitmqctl's meaning: `--quiet` keeps table headers, whereas `--silent` omits them.
//! They are accepted before or after the command name and rejected for native commands.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Args, FromArgMatches as _, Subcommand as _, ValueEnum};

use super::Command;
use crate::cli::Format;
use crate::commands::{Context, cluster};
use crate::failure::Failure;
use crate::units;

/// Additional options of the rabbitmqctl-compatible commands.
#[derive(Debug, Default, Args)]
pub struct Options {
    /// Output format: json, csv, table (tab-separated) or pretty_table.
    #[arg(long, value_enum)]
    formatter: Option<Formatter>,
    /// Suppress status messages and table headers.
    #[arg(long, short)]
    silent: bool,
    /// Suppress table headers.
    #[arg(long)]
    no_table_headers: bool,
    /// Send the command to this node.
    #[arg(long, short, value_name = "NODE")]
    pub(super) node: Option<String>,
    /// Request timeout, like --deadline; for commands that wait, the total time.
    #[arg(long, short, value_name = "DURATION", value_parser = units::interval)]
    pub timeout: Option<Duration>,
    /// Needed only to reach an Erlang node.
    #[arg(long, short, hide = true)]
    longnames: bool,
    /// Needed only to reach an Erlang node.
    #[arg(long, hide = true)]
    erlang_cookie: Option<String>,
    /// Whether `--output` was given on the command line.
    #[arg(skip)]
    has_output_flag: bool,
}

/// Output formats under their rabbitmqctl names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Formatter {
    /// JSON.
    Json,
    /// Comma-separated values.
    Csv,
    /// Tab-separated columns.
    Table,
    /// Aligned columns.
    PrettyTable,
}

/// Adds these options to every rabbitmqctl-compatible subcommand. They are also added, hidden, to
/// the top level, because rabbitmqctl accepts them before the command name.
pub fn add_common_options(command: clap::Command) -> clap::Command {
    let template = Options::augment_args(clap::Command::new("rabbitmqctl"));
    // Copy only the arguments: `augment_args` would also replace each subcommand's description with
    // that of `Options`.
    let common_args: Vec<clap::Arg> = template.get_arguments().cloned().collect();
    let command = command.args(common_args.iter().map(|arg| arg.clone().hide(true)));
    command_names().into_iter().fold(command, |command, name| {
        command.mut_subcommand(name, |subcommand| subcommand.args(&common_args))
    })
}

/// Returns the names of the rabbitmqctl-compatible commands.
pub fn command_names() -> Vec<String> {
    let all = Command::augment_subcommands(clap::Command::new("rabbitmqctl"));
    let names = all.get_subcommands().map(|c| c.get_name().to_owned());
    names.collect()
}

/// Combines the options after the command name with those `before` it. Fails if they are used with
/// a native command.
pub fn parse_common_options(
    matches: &clap::ArgMatches,
    before: Options,
) -> Result<Options, clap::Error> {
    match matches.subcommand() {
        Some((name, sub_matches)) if command_names().iter().any(|candidate| candidate == name) => {
            let has_output_flag = matches.value_source("output") == Some(ValueSource::CommandLine);
            Ok(Options {
                has_output_flag,
                ..Options::from_arg_matches(sub_matches)?.or(before)
            })
        }
        Some((name, _)) if before.is_given() => Err(clap::Error::raw(
            clap::error::ErrorKind::UnknownArgument,
            format!(
                "--formatter, --silent, --no-table-headers, --node and a leading --timeout apply only to rabbitmqctl's commands, not to `{name}`; \
                 use --output, --quiet, --url and --deadline\n"
            ),
        )),
        Some(_) | None => Ok(Options::default()),
    }
}

/// Returns whether `node` is a name that RabbitMQ gives the node on this host.
fn names_this_host(node: &str) -> bool {
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = node.strip_prefix("rabbit@");
    host.is_some_and(|host| ["localhost", hostname.trim()].contains(&host))
        || std::env::var("RABBITMQ_NODENAME").is_ok_and(|own| own == node)
}

impl Options {
    fn or(self, before: Self) -> Self {
        Self {
            formatter: self.formatter.or(before.formatter),
            silent: self.silent || before.silent,
            no_table_headers: self.no_table_headers || before.no_table_headers,
            node: self.node.or(before.node),
            timeout: self.timeout.or(before.timeout),
            longnames: self.longnames || before.longnames,
            erlang_cookie: self.erlang_cookie.or(before.erlang_cookie),
            has_output_flag: self.has_output_flag || before.has_output_flag,
        }
    }

    fn is_given(&self) -> bool {
        self.formatter.is_some()
            || self.silent
            || self.no_table_headers
            || self.node.is_some()
            || self.timeout.is_some()
            || self.longnames
            || self.erlang_cookie.is_some()
    }

    /// Returns a copy of `context` with these options applied and confirmation prompts disabled.
    pub fn apply(&self, context: &Context) -> Result<Context, Failure> {
        let mut client = match &self.node {
            Some(node) if context.client.local_node().is_some() && names_this_host(node) => {
                context.client.clone()
            }
            Some(node) => match cluster::client_for_node(context, node) {
                // Tools pass rabbitmqctl's default node name when they mean the local node.
                Err(Failure::Data(_)) if node == "rabbit" => context.client.clone(),
                found => found?,
            },
            None => context.client.clone(),
        };
        if let Some(timeout) = self.timeout {
            client = client.with_timeout(timeout);
        }
        let format = match self.formatter {
            // Scripts written for rabbitmqctl split its output at tabs.
            None if !self.has_output_flag && !std::io::stdout().is_terminal() => Format::Tabs,
            None => context.format,
            Some(Formatter::Json) => Format::Json,
            Some(Formatter::Csv) => Format::Csv,
            Some(Formatter::Table) => Format::Tabs,
            Some(Formatter::PrettyTable) => Format::Wide,
        };
        Ok(Context {
            client,
            format,
            columns: context.columns.clone(),
            sort: context.sort.clone(),
            quiet: context.quiet || self.silent,
            headings: !(self.silent || self.no_table_headers),
            yes: true,
            is_watched: context.is_watched,
            has_shortened_cells: false.into(),
        })
    }

    /// Returns whether the command line selects an output format.
    pub fn selects_format(&self) -> bool {
        self.formatter.is_some() || self.has_output_flag
    }

    /// Returns whether JSON output includes only the displayed columns, as rabbitmqctl's does.
    pub fn restricts_json_columns(&self) -> bool {
        self.formatter.is_some()
    }
}
