//! `warrenctl cert`: certificates of a CA of one's own, for the links between nodes and for clients.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use warren_certificates::{Error, NewCa};

use crate::failure::Failure;
use crate::output;

/// The verbs for certificates.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Make the certificates of nodes or clients in a folder, and the CA that signs them unless it
    /// is there already.
    ///
    /// An existing certificate is kept while it has more than 30 days left, the names that are
    /// asked for, and its CA. A node needs ca.pem and its own NAME.pem and NAME.key; ca.key stays
    /// where certificates are made. With --host a node's certificate serves AMQPS and HTTPS under
    /// these names, too.
    ///
    /// With --client they are of users who log in with them (SASL EXTERNAL) where client_tls.ca
    /// names this CA: alice's certificate is that of user 'CN=alice', or 'alice' if
    /// client_tls.login_from is "common_name". They open no links between nodes.
    #[command(
        after_help = "Example: warrenctl cert generate node1 node2 node3 --folder certificates --host broker.example.com\nExample: warrenctl cert generate --client alice --folder certificates"
    )]
    Generate(Generate),
}

/// Which certificates.
#[derive(Debug, clap::Args)]
pub struct Generate {
    /// The nodes' names; with --client, the users'.
    #[arg(required = true)]
    names: Vec<String>,
    /// Make certificates of clients, not of nodes.
    #[arg(long)]
    client: bool,
    /// Where they go.
    #[arg(long, default_value = "certificates")]
    folder: PathBuf,
    /// A name or address under which clients reach the nodes; may be repeated.
    #[arg(long = "host", value_name = "NAME", conflicts_with = "client")]
    hosts: Vec<String>,
}

/// The notice about a new CA.
const NEW_CA_WARNING: &str = "what it signs is trusted only where this CA is: for a cluster that is there already, name the folder with its ca.key in --folder";

/// The notice about a CA that is new since the one before has ended.
fn expired_ca_warning(expired_on: &str) -> String {
    format!(
        "the one before ended on {expired_on}, and what it has signed is of no use any more: make the certificates of all nodes and clients anew, and put the new ca.pem where the old one is"
    )
}

/// Refuses a folder with half of a CA. One without its key is a copy, as nodes have it: a new one
/// in its place would cut them off from the others.
fn check_ca(dir: &Path) -> Result<(), Failure> {
    let exists = |name: &str| dir.join(name).exists();
    match (exists("ca.pem"), exists("ca.key")) {
        (true, true) | (false, false) => Ok(()),
        (certificate, _) => {
            let (present, missing) = if certificate {
                ("ca.pem", "ca.key")
            } else {
                ("ca.key", "ca.pem")
            };
            Err(Failure::Data(format!(
                "{} is there without {missing}, and both are needed to sign: name the folder where ca.key is in --folder, or another one for a new CA",
                dir.join(present).display()
            )))
        }
    }
}

/// Runs one verb.
pub fn run(verb: &Verb, quiet: bool) -> Result<(), Failure> {
    let Verb::Generate(options) = verb;
    // Names become names of files.
    if let Some(name) = options.names.iter().find(|name| {
        name.is_empty() || name.starts_with('.') || name.contains('/') || *name == "ca"
    }) {
        let kind = if options.client { "user" } else { "node" };
        return Err(Failure::Usage(format!(
            "'{name}' cannot be the name of a {kind} here: it becomes that of a file"
        )));
    }
    check_ca(&options.folder)?;
    let generated = if options.client {
        warren_certificates::ensure_clients(&options.folder, &options.names)
    } else {
        warren_certificates::ensure(&options.folder, &options.names, &options.hosts)
    };
    let generated = generated.map_err(|error| match error {
        Error::File { .. } => Failure::Output(error.to_string()),
        Error::Authority { .. } | Error::Certificate { .. } | Error::Kind { .. } => {
            Failure::Data(error.to_string())
        }
    })?;
    if quiet {
        return Ok(());
    }
    if let Some(new) = generated.ca {
        let ca = options.folder.join("ca.pem");
        output::write(&format!("made a NEW CA, {}\n", ca.display()))?;
        let warning = match new {
            NewCa::First => NEW_CA_WARNING.to_owned(),
            NewCa::Renewed { expired_on: ended } => expired_ca_warning(&ended),
        };
        // Nobody may be reading any more, which is no reason to fail.
        let _ = writeln!(std::io::stderr().lock(), "{warning}");
    }
    for name in &options.names {
        let file = options.folder.join(format!("{name}.pem"));
        let action = if generated.names.contains(name) {
            "made"
        } else {
            "kept"
        };
        output::write(&format!("{action} {}\n", file.display()))?;
    }
    Ok(())
}
