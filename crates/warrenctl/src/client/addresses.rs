//! Selects one of the addresses in `--url`.
//!
//! The selection takes only health checks, and precedes a command's first request. No request is ever
//! sent to a second node, because the first may have applied it without responding.

use std::sync::{Arc, OnceLock};

use super::url::base_url;
use super::{Client, Method, Request};
use crate::address_list::split;
use crate::failure::Failure;

/// A route that needs no login, and fails on a node that is drained or cannot serve clients.
const HEALTH_PATH: &str = "/api/health";

/// The base URLs of one or more nodes. Clones share the selection.
#[derive(Clone)]
pub(super) struct Addresses {
    all: Vec<String>,
    selected: Arc<OnceLock<String>>,
}

impl Addresses {
    /// Parses a comma-separated list.
    pub(super) fn parse(list: &str) -> Result<Self, Failure> {
        let all = split(list);
        // An address without a scheme means HTTP, so a failover would send the password unencrypted.
        let has_tls = all.iter().any(|address| address.starts_with("https:"));
        if has_tls && all.iter().any(|address| !address.contains("://")) {
            return Err(Failure::Config(
                "a list with an https address needs the scheme on every address; use https://A,https://B in --url or WARREN_URL".to_owned(),
            ));
        }
        let all: Result<_, _> = all.iter().map(|address| base_url(address)).collect();
        Ok(Self::new(all?))
    }

    fn new(all: Vec<String>) -> Self {
        let selected = Arc::default();
        Self { all, selected }
    }

    /// Returns the selected address, or the first while none is selected.
    pub(super) fn current(&self) -> &str {
        self.selected
            .get()
            .or(self.all.first())
            .map_or("", String::as_str)
    }

    /// Returns an address that uses TLS, if there is one, and otherwise the first.
    pub(super) fn most_secure(&self) -> &str {
        let secure = self.all.iter().find(|url| url.starts_with("https:"));
        secure.map_or(self.current(), String::as_str)
    }
}

impl Client {
    /// Returns a client that selects its node anew, for a command that outlasts a node's failure.
    pub fn reselecting(&self) -> Self {
        self.at(self.addresses.all.clone())
    }

    /// Like [`Self::reselecting`], but tries the current node last, because it may hang.
    pub fn preferring_another_node(&self) -> Self {
        let mut all = self.addresses.all.clone();
        let current = all.iter().position(|url| url == self.addresses.current());
        all.rotate_left(current.map_or(0, |index| index + 1));
        self.at(all)
    }

    /// Refuses a list of addresses. A command about one node's state must not report on another.
    pub fn require_one_address(&self) -> Result<(), Failure> {
        match self.addresses.all.len() {
            1 => Ok(()),
            _ => Err(Failure::Usage(
                "this command concerns one node; give only its address in --url".to_owned(),
            )),
        }
    }

    /// Selects the first node that is in service, or else the first that responds, so that a cluster
    /// without a quorum can still be examined.
    pub(super) fn select_node(&self) -> Result<(), Failure> {
        let Addresses { all, selected } = &self.addresses;
        if all.len() == 1 || selected.get().is_some() {
            return Ok(());
        }
        let (mut best, mut failures) = (None, String::new());
        for url in all {
            let probe = Request::new(Method::Get, HEALTH_PATH);
            match self.at(vec![url.clone()]).send_raw(&probe) {
                Ok(response) if response.status == 200 => {
                    best = Some(url);
                    break;
                }
                Ok(_) => best = best.or(Some(url)),
                Err(failure) => failures += &format!("\n  {failure}"),
            }
        }
        let none = || Failure::Unavailable(format!("no node in --url responded:{failures}"));
        let best = best.ok_or_else(none)?;
        selected.get_or_init(|| best.clone());
        Ok(())
    }

    fn at(&self, urls: Vec<String>) -> Self {
        Self {
            addresses: Addresses::new(urls),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_split_at_commas_outside_passwords() {
        let parse = |list| {
            Addresses::parse(list)
                .ok()
                .map(|parsed| parsed.all.join(" "))
        };
        for list in [
            "http://a:1, https://b:2/",
            "http://u:x,y@a:1,https://b:2",
            "http://a:1,https://u:x@y,z@b:2",
        ] {
            assert_eq!(parse(list).as_deref(), Some("http://a:1 https://b:2"));
        }
        let mixed = parse("http://u:x@a:1,b:2");
        assert_eq!(mixed.as_deref(), Some("http://a:1 http://b:2"));
        assert_eq!([parse("a:1,"), parse("http://u:x@a:1,")], [None, None]);
    }
}
