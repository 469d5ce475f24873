//! `warrenctl`: the admin command line of a Warren cluster.
//!
//! Flow: [`cli`] parses the command line, one module under [`commands`] per noun asks the node's HTTP API
//! through [`client`], [`output`] prints a table or JSON, and [`failure`] turns what went wrong into one
//! message and one exit code of `sysexits.h`. Nothing here keeps state; what cannot be undone asks first.

mod cli;
mod client;
mod commands;
mod failure;
mod output;
mod profile;
mod text;

use std::process::ExitCode;

use clap::ArgMatches;

fn main() -> ExitCode {
    let matches = cli::command()
        .try_get_matches()
        .map_err(cli::rank_suggestions);
    let parsed = matches.and_then(|matches| {
        let verb = verb(&matches).to_owned();
        Ok((cli::Arguments::from_matches(&matches)?, verb))
    });
    let (arguments, verb) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            // Help and version arrive here as "errors" too, and are no failure.
            let code = if error.use_stderr() {
                failure::EX_USAGE
            } else {
                0
            };
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    match commands::run(&arguments, &verb) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("warrenctl: {failure}");
            ExitCode::from(failure.exit_code())
        }
    }
}

/// The last word of a command, which says what is done.
fn verb(matches: &ArgMatches) -> &str {
    let (mut name, mut current) = ("", matches);
    while let Some((sub_name, sub_matches)) = current.subcommand() {
        (name, current) = (sub_name, sub_matches);
    }
    name
}
