//! `warrenctl cert`: generates node and client certificates signed by a private CA. Runs locally
//! and contacts no node.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use warren_certificates::{Error, NewCa};

use crate::failure::Failure;
use crate::output;

/// Subcommands of `warrenctl cert`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Generate node or client certificates in a directory, and a CA to sign them if it has none.
    ///
    /// An existing certificate is kept if it is valid for more than 30 days, covers the requested
    /// names and was signed by the current CA. Each node needs ca.pem and its own NAME.pem and
    /// NAME.key; do not copy ca.key to the nodes. With --host, a node's certificate is also valid
    /// for AMQPS and HTTPS under those names.
    ///
    /// With --client, the certificates let users log in with SASL EXTERNAL on nodes whose
    /// client_tls.ca is this CA. The certificate for alice logs in as user 'CN=alice', or as
    /// 'alice' if client_tls.login_from is "common_name". Client certificates cannot open peer
    /// connections.
    #[command(
        after_help = "Example: warrenctl cert generate node1 node2 node3 --folder certificates --host broker.example.com\nExample: warrenctl cert generate --client alice --folder certificates"
    )]
    Generate(Generate),
}

/// Arguments of `cert generate`.
#[derive(Debug, clap::Args)]
pub struct Generate {
    /// Node names, or user names with --client.
    #[arg(required = true)]
    names: Vec<String>,
    /// Generate client certificates instead of node certificates.
    #[arg(long)]
    client: bool,
    /// Output directory.
    #[arg(long, visible_alias = "dir", default_value = "certificates")]
    folder: PathBuf,
    /// Host name or address that clients use to reach the nodes; may be repeated.
    #[arg(long = "host", value_name = "NAME", conflicts_with = "client")]
    hosts: Vec<String>,
}

/// Warning printed when a CA is created in a directory that had none.
const NEW_CA_WARNING: &str = "certificates signed by this CA are trusted only where it is installed; for an existing cluster, set --folder to the directory with that cluster's ca.key";

/// Returns the warning printed when an expired CA is replaced.
fn expired_ca_warning(expired_on: &str) -> String {
    format!(
        "the previous CA expired on {expired_on}, so its certificates are no longer valid; regenerate the certificates of all nodes and clients, and replace the old ca.pem everywhere"
    )
}

/// Rejects a directory that has only one of `ca.pem` and `ca.key`. A certificate without its key is
/// usually a node's copy, and replacing it with a new CA would disconnect that node from its peers.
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
                "{} exists without {missing}, and signing needs both; set --folder to the directory that contains ca.key, or to another directory to create a new CA",
                dir.join(present).display()
            )))
        }
    }
}

/// Runs a `cert` subcommand.
pub fn run(verb: &Verb, quiet: bool) -> Result<(), Failure> {
    let Verb::Generate(options) = verb;
    // The names are used as file names.
    if let Some(name) = options.names.iter().find(|name| {
        name.is_empty() || name.starts_with('.') || name.contains('/') || *name == "ca"
    }) {
        let kind = if options.client { "user" } else { "node" };
        return Err(Failure::Usage(format!(
            "invalid {kind} name '{name}': it is used as a file name, so it must not be empty or 'ca', start with '.' or contain '/'"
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
        output::write(&format!("created a NEW CA, {}\n", ca.display()))?;
        let warning = match new {
            NewCa::First => NEW_CA_WARNING.to_owned(),
            NewCa::Renewed { expired_on: ended } => expired_ca_warning(&ended),
        };
        // A closed standard error must not fail the command.
        let _ = writeln!(std::io::stderr().lock(), "{warning}");
    }
    for name in &options.names {
        let file = options.folder.join(format!("{name}.pem"));
        let action = if generated.names.contains(name) {
            "created"
        } else {
            "kept"
        };
        output::write(&format!("{action} {}\n", file.display()))?;
    }
    Ok(())
}
