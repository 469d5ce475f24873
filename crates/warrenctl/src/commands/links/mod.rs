//! Commands for shovels and federation.

pub mod federation;
pub mod shovel;

use super::{Context, listing};
use crate::client::{Typed, segment};
use crate::failure::Failure;
use serde::de::DeserializeOwned;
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

/// Returns the rows of the list at `path` that `is_wanted` selects, as they were received.
fn fetch_where<T: DeserializeOwned>(
    context: &Context,
    path: &str,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<Value, Failure> {
    let Typed { body, json } = context.client.get_typed::<Vec<T>>(path, &[])?;
    let rows = listing::rows(&json, path)?.iter().zip(&body);
    let wanted = rows.filter(|(_, row)| is_wanted(row));
    Ok(wanted.map(|(received, _)| received.clone()).collect())
}
