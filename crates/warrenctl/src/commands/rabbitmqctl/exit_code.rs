//! The exit codes of RabbitMQ's tools, where they differ from those of `warrenctl`.

use crate::failure::{EX_USAGE, Failure};

const EX_DATAERR: u8 = 65;
const EX_NOUSER: u8 = 67;
const EX_UNAVAILABLE: u8 = 69;
const EX_SOFTWARE: u8 = 70;
const EX_TEMPFAIL: u8 = 75;

/// Returns the code with which RabbitMQ's command `verb` reports this failure. The API
/// distinguishes the causes only by their text.
pub fn rabbitmq_exit_code(verb: &str, failure: &Failure) -> u8 {
    let says = |part: &str| failure.to_string().contains(part);
    let lacks_user = says("no user '") || (says("user '") && says("' not found"));
    match (verb, failure) {
        ("add_user", Failure::Data(_)) if says("already exists") => EX_SOFTWARE,
        ("authenticate_user", Failure::NoPermission(_)) => EX_DATAERR,
        ("delete_queue", Failure::Data(_)) => EX_USAGE,
        ("await_online_nodes", Failure::Unavailable(_)) => EX_SOFTWARE,
        ("await_startup" | "wait", Failure::Unavailable(_)) if says("timed out") => EX_TEMPFAIL,
        ("ping" | "await_online_quorum_plus_one", Failure::Unavailable(_)) => EX_UNAVAILABLE,
        (_, Failure::Unavailable(_)) if says("did not respond within") => EX_TEMPFAIL,
        // Setup scripts delete guest each time that they run.
        ("delete_user", Failure::Data(_)) if lacks_user => 0,
        (_, Failure::Data(_)) if lacks_user => EX_NOUSER,
        (_, Failure::Data(_)) if verb.starts_with("set_") || verb.starts_with("clear_") => {
            EX_UNAVAILABLE
        }
        _ => failure.exit_code(),
    }
}
