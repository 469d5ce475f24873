//! The options of `migrate start`, which later commands use unless they are given again.
//!
//! Each migrated virtual host has them in one parameter, which only administrators can change. It has
//! no password; that is read from the links' URIs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_model::link::MIGRATION_OPTIONS;

use super::copies::COMPONENT;
use super::links::is_own;
use super::{delete, list_in_vhost, text};
use crate::client::{Client, segment};
use crate::failure::Failure;

/// The options for one virtual host, named after their flags.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Options {
    pub(super) from: String,
    pub(super) from_user: String,
    pub(super) from_ca: Option<PathBuf>,
    pub(super) from_amqp: Option<String>,
    pub(super) amqp10: Option<String>,
    pub(super) ignore: Option<String>,
    pub(super) vhost: Option<String>,
}

impl Options {
    /// Returns the parameter that stores these options.
    pub(super) fn definition(&self, vhost: &str) -> Value {
        json!({"component": COMPONENT, "vhost": vhost, "name": MIGRATION_OPTIONS, "value": serde_json::to_value(self).unwrap_or_default()})
    }
}

/// The stored options of the selected virtual hosts.
pub(super) struct StoredOptions {
    pub(super) by_vhost: BTreeMap<String, Options>,
    /// The user and password in each of the migration's links, with its virtual host.
    logins: Vec<[String; 3]>,
}

impl StoredOptions {
    pub(super) fn read(client: &Client, only: Option<&str>) -> Result<Self, Failure> {
        let rows = list_in_vhost(client, "/api/parameters", &[], only)?;
        let stored = rows
            .iter()
            .filter(|row| row["component"] == COMPONENT && row["name"] == MIGRATION_OPTIONS);
        let stored = stored.map(|row| {
            (
                text(row, "vhost").to_owned(),
                Options::deserialize(&row["value"]).unwrap_or_default(),
            )
        });
        let links = rows.iter().filter(|row| is_own(text(row, "name")));
        Ok(Self {
            by_vhost: stored.collect(),
            logins: links.filter_map(login_of).collect(),
        })
    }

    /// Returns an option's value if all virtual hosts agree on it.
    pub(super) fn common<T: Clone + PartialEq>(&self, option: fn(&Options) -> &T) -> Option<T> {
        let mut values = self.by_vhost.values().map(option);
        let first = values.next()?;
        values.all(|value| value == first).then(|| first.clone())
    }

    /// Returns whether the migration has only been started for single virtual hosts.
    pub(super) fn is_per_vhost(&self) -> bool {
        !self.by_vhost.is_empty()
            && self
                .by_vhost
                .values()
                .all(|options| options.vhost.is_some())
    }

    /// Returns the password that was given for this address and user. No other address may get it.
    pub(super) fn password(&self, from: &str, user: &str) -> Option<String> {
        let found = self.logins.iter().find(|[vhost, name, _]| {
            name == user
                && self
                    .by_vhost
                    .get(vhost)
                    .is_some_and(|options| options.from == from)
        });
        found.map(|[.., password]| password.clone())
    }

    pub(super) fn remove(&self, client: &Client) -> Result<(), Failure> {
        self.by_vhost.keys().try_for_each(|vhost| {
            let path = format!(
                "/api/parameters/{COMPONENT}/{}/{MIGRATION_OPTIONS}",
                segment(vhost)
            );
            delete(client, &path, &[])
        })
    }
}

fn login_of(link: &Value) -> Option<[String; 3]> {
    let uri = link["value"]["uri"]
        .as_str()
        .or(link["value"]["src-uri"].as_str())?;
    let (user, password) = uri
        .split_once("://")?
        .1
        .split_once('@')?
        .0
        .split_once(':')?;
    let decode = |part| percent_decode_str(part).decode_utf8_lossy().into_owned();
    Some([
        text(link, "vhost").to_owned(),
        decode(user),
        decode(password),
    ])
}
