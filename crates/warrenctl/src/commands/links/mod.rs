//! Commands for shovels and federation.

pub mod federation;
pub mod shovel;

use super::{Context, listing};
use crate::client::segment;
use crate::failure::Failure;
use serde_json::Value;

/// Arguments that identify a shovel or an upstream.
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name of the shovel or upstream.
    pub name: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    pub vhost: String,
}

impl Named {
    fn path(&self, prefix: &str) -> String {
        format!(
            "/api/{prefix}/{}/{}",
            segment(&self.vhost),
            segment(&self.name)
        )
    }

    fn describe(&self, kind: &str) -> String {
        format!("{kind} '{}' in vhost '{}'", self.name, self.vhost)
    }
}

/// Returns the rows at `path`, of one virtual host or of all.
fn fetch(context: &Context, path: &str, vhost: Option<&str>) -> Result<Vec<Value>, Failure> {
    let mut rows = listing::rows(&context.client.get(path, &[])?, path)?.to_vec();
    rows.retain(|row| vhost.is_none_or(|vhost| row["vhost"] == vhost));
    Ok(rows)
}
