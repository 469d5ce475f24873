//! Chooses the address and the protocol with which each queue's link reaches the source.

use std::collections::BTreeMap;

use regex::Regex;
use serde_json::Value;

use super::options::Options;
use super::source::{AmqpAddress, Source};
use super::text;
use crate::failure::Failure;

/// The protocol of a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Protocol {
    Amqp091,
    Amqp10,
}

/// The options that a command was given for its links.
#[derive(Default)]
pub(super) struct Given<'a> {
    pub(super) from_amqp: Option<&'a str>,
    pub(super) amqp10: Option<&'a str>,
    pub(super) ignore: Option<&'a str>,
    pub(super) all_vhosts: bool,
}

struct Route {
    options: Options,
    address: AmqpAddress,
    amqp10: Option<Regex>,
}

/// The routes of the source's selected virtual hosts.
pub(super) struct Routes(BTreeMap<String, Route>);

impl Routes {
    /// Completes `given` with each virtual host's stored options. A new virtual host gets those that
    /// all others have.
    pub(super) fn new(source: &Source, given: &Given<'_>) -> Result<Self, Failure> {
        let vhosts = source.get("/api/vhosts")?;
        let names = vhosts
            .as_array()
            .into_iter()
            .flatten()
            .map(|row| text(row, "name"));
        let selected = names.filter(|name| source.vhost().is_none_or(|only| only == *name));
        let routes =
            selected.map(|vhost| Ok((vhost.to_owned(), Route::new(source, given, vhost)?)));
        routes.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn protocol(&self, vhost: &str, queue: &str) -> Protocol {
        let pattern = self.0.get(vhost).and_then(|route| route.amqp10.as_ref());
        match pattern.is_some_and(|pattern| pattern.is_match(queue)) {
            true => Protocol::Amqp10,
            false => Protocol::Amqp091,
        }
    }

    pub(super) fn has_amqp10(&self) -> bool {
        self.0.values().any(|route| route.amqp10.is_some())
    }

    /// Returns the protocol and the URI of a queue's link, unless its virtual host has just appeared.
    pub(super) fn of_queue(&self, vhost: &str, queue: &str) -> Option<(Protocol, String)> {
        let protocol = self.protocol(vhost, queue);
        Some((protocol, self.0.get(vhost)?.address.uri(vhost, protocol)))
    }

    /// Lists the addresses, without logins.
    pub(super) fn describe(&self) -> String {
        let mut addresses: Vec<_> = self
            .0
            .values()
            .map(|route| route.address.redacted())
            .collect();
        addresses.sort();
        addresses.dedup();
        addresses.join(", ")
    }

    /// Returns the parameter that stores the options of a virtual host.
    pub(super) fn definition(&self, vhost: &str) -> Option<Value> {
        Some(self.0.get(vhost)?.options.definition(vhost))
    }
}

impl Route {
    fn new(source: &Source, given: &Given<'_>, vhost: &str) -> Result<Self, Failure> {
        let stored = source.stored.by_vhost.get(vhost);
        let choose = |given: Option<&str>, option: fn(&Options) -> &Option<String>| {
            let earlier = || match stored {
                Some(stored) => option(stored).clone(),
                None => source.stored.common(option).flatten(),
            };
            // An empty value restores the default.
            given
                .map(str::to_owned)
                .or_else(earlier)
                .filter(|value| !value.is_empty())
        };
        let mut options = Options {
            from_amqp: choose(given.from_amqp, |options| &options.from_amqp),
            amqp10: choose(given.amqp10, |options| &options.amqp10),
            ignore: choose(given.ignore, |options| &options.ignore),
            ..source.options.clone()
        };
        // A command for one virtual host does not narrow a migration of all.
        options
            .vhost
            .take_if(|_| stored.is_some_and(|stored| stored.vhost.is_none()));
        if source.stored.is_per_vhost() && !given.all_vhosts {
            options.vhost = Some(vhost.to_owned());
        }
        let amqp10 = options.amqp10.as_deref().map(Regex::new).transpose();
        Ok(Self {
            address: source.amqp_address(options.from_amqp.as_deref())?,
            amqp10: amqp10.map_err(|error| {
                Failure::Usage(format!("--amqp10 is not a valid pattern: {error}"))
            })?,
            options,
        })
    }
}
