//! The options that all of rabbitmqctl's commands have, with its meaning: `--quiet` keeps headings, `--silent` does without them.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Args, FromArgMatches as _, Subcommand as _, ValueEnum};

use super::super::{Context, cluster};
use super::Command;
use crate::cli::Format;
use crate::failure::Failure;

/// The extra options of rabbitmqctl's commands.
#[derive(Debug, Default, Args)]
pub struct Options {
    /// How to print lists: json, csv, table (divided by tabs) or pretty_table.
    #[arg(long, value_enum)]
    formatter: Option<Formatter>,
    /// No words and no headings.
    #[arg(long, short)]
    silent: bool,
    /// No headings.
    #[arg(long)]
    no_table_headers: bool,
    /// Ask the node of this name.
    #[arg(long, short, value_name = "NODE")]
    node: Option<String>,
    /// Give the node so long, as --deadline does; of await_startup and await_online_nodes, so
    /// long in all.
    #[arg(long, short, value_name = "SECONDS", value_parser = crate::cli::seconds)]
    pub timeout: Option<Duration>,
    /// Whether the command line has --output.
    #[arg(skip)]
    is_output_said: bool,
}

/// rabbitmqctl's names of formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Formatter {
    /// The output, as JSON.
    Json,
    /// Comma-separated values.
    Csv,
    /// Divided by tabs.
    Table,
    /// Aligned.
    PrettyTable,
}

/// The command line with these options at each of rabbitmqctl's commands, and before it, where only those who know rabbitmqctl look for them.
pub fn add_common_options(command: clap::Command) -> clap::Command {
    let template = Options::augment_args(clap::Command::new("rabbitmqctl"));
    // Only these go to the commands: with `augment_args` each would be described as the options are.
    let common_args: Vec<clap::Arg> = template.get_arguments().cloned().collect();
    let command = command.args(common_args.iter().map(|arg| arg.clone().hide(true)));
    command_names().into_iter().fold(command, |command, name| {
        command.mut_subcommand(name, |subcommand| subcommand.args(&common_args))
    })
}

fn command_names() -> Vec<String> {
    let all = Command::augment_subcommands(clap::Command::new("rabbitmqctl"));
    let names = all.get_subcommands().map(|c| c.get_name().to_owned());
    names.collect()
}

/// These options as the command line gives them.
pub fn parse_common_options(matches: &clap::ArgMatches) -> Result<Options, clap::Error> {
    let before = Options::from_arg_matches(matches)?;
    match matches.subcommand() {
        Some((name, sub_matches)) if command_names().iter().any(|candidate| candidate == name) => {
            let has_output_flag = matches.value_source("output") == Some(ValueSource::CommandLine);
            Ok(Options {
                is_output_said: has_output_flag,
                ..Options::from_arg_matches(sub_matches)?.or(before)
            })
        }
        Some((name, _)) if before.is_given() => Err(clap::Error::raw(
            clap::error::ErrorKind::UnknownArgument,
            format!(
                "--formatter, --silent, --no-table-headers, --node and --timeout go with rabbitmqctl's commands, of which `{name}` is none: \
                 use --output, --quiet, --url and --deadline\n"
            ),
        )),
        Some(_) | None => Ok(Options::default()),
    }
}

impl Options {
    fn or(self, before: Self) -> Self {
        Self {
            formatter: self.formatter.or(before.formatter),
            silent: self.silent || before.silent,
            no_table_headers: self.no_table_headers || before.no_table_headers,
            node: self.node.or(before.node),
            timeout: self.timeout.or(before.timeout),
            is_output_said: self.is_output_said || before.is_output_said,
        }
    }

    fn is_given(&self) -> bool {
        self.formatter.is_some()
            || self.silent
            || self.no_table_headers
            || self.node.is_some()
            || self.timeout.is_some()
    }

    /// The same context, as they would have it.
    pub fn apply(&self, context: &Context) -> Result<Context, Failure> {
        let mut client = match &self.node {
            Some(node) => cluster::client_for_node(context, node)?,
            None => context.client.clone(),
        };
        if let Some(timeout) = self.timeout {
            client = client.with_timeout(timeout);
        }
        let format = match self.formatter {
            // Scripts that were written for rabbitmqctl cut its lists at tabs.
            None if !self.is_output_said && !std::io::stdout().is_terminal() => Format::Tabs,
            None => context.format,
            Some(Formatter::Json) => Format::Json,
            Some(Formatter::Csv) => Format::Csv,
            Some(Formatter::Table) => Format::Tabs,
            Some(Formatter::PrettyTable) => Format::Table,
        };
        Ok(Context {
            client,
            format,
            columns: context.columns.clone(),
            sort: context.sort.clone(),
            quiet: context.quiet || self.silent,
            headings: !(self.silent || self.no_table_headers),
            yes: true,
        })
    }

    /// Whether JSON has what is shown alone, as rabbitmqctl's has.
    pub fn restricts_json_columns(&self) -> bool {
        self.formatter.is_some()
    }
}
