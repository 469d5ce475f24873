//! Says how many messages a change to a link would discard, before the change is made.

use crate::client::{Method, Request, segment};
use crate::commands::Context;
use crate::failure::Failure;
use crate::output;
use serde::de::{DeserializeOwned, IgnoredAny};
use warren_api_types::links::{FederationLink, LinkBacklog};
use warren_model::link::is_startable;

/// The links that a command affects.
#[derive(Clone, Copy, Debug)]
pub enum Links<'a> {
    /// Those of the parameter with this component and name.
    OfParameter(&'a str, &'a str),
    /// The federation link with this id.
    WithId(&'a str),
}

impl Links<'_> {
    /// Warns if stopping the links would discard messages. There is no prompt, because scripts do
    /// not expect one.
    pub fn warn_of_stop(self, context: &Context, vhost: &str) -> Result<(), Failure> {
        self.warn(context, vhost, "stopping", |link| link.lost_on_stop)
    }

    /// Warns if deleting the links would discard messages.
    pub fn warn_of_deletion(self, context: &Context, vhost: &str) -> Result<(), Failure> {
        self.warn(context, vhost, "deleting", |link| link.lost_on_delete)
    }

    fn warn(
        self,
        context: &Context,
        vhost: &str,
        action: &str,
        lost: fn(&LinkBacklog) -> u64,
    ) -> Result<(), Failure> {
        if matches!(self, Self::OfParameter(component, _) if !is_startable(component)) {
            return Ok(());
        }
        let path = format!("/api/link-backlogs/{}", segment(vhost));
        let response = context.client.send_raw(&Request::new(Method::Get, &path))?;
        // An earlier release lacks the route. The change itself reports any other refusal.
        let mut links: Vec<LinkBacklog> = serde_json::from_str(&response.text).unwrap_or_default();
        links.retain(|link| self.includes(link));
        if response.status >= 500
            || links
                .iter()
                .any(|link| link.is_lower_bound && link.lost_on_delete == 0)
        {
            output::write_status("warning: the pending messages of a link could not be counted");
        }
        links.retain(|link| lost(link) > 0);
        if !links.is_empty() {
            let bound = if links.iter().any(|link| link.is_lower_bound) {
                "at least "
            } else {
                ""
            };
            output::write_status(&format!(
                "warning: {action} {} would discard {bound}{} that the destination has not accepted yet",
                output::count(links.len(), "link"),
                output::count(links.iter().map(lost).sum::<u64>() as usize, "message"),
            ));
        }
        Ok(())
    }

    fn includes(self, link: &LinkBacklog) -> bool {
        match self {
            Self::OfParameter(component, name) => link.component == component && link.name == name,
            Self::WithId(id) => link.id.as_deref() == Some(id),
        }
    }
}

/// Warns if deleting an exchange would discard the upstream queues of its federation links.
pub fn warn_of_exchange_deletion(
    context: &Context,
    vhost: &str,
    exchange: &str,
) -> Result<(), Failure> {
    // Unlike the status of links, this list does not wait for other nodes.
    if visible_rows::<IgnoredAny>(context, "parameters/federation-upstream", vhost)?.is_empty() {
        return Ok(());
    }
    for link in visible_rows::<FederationLink>(context, "federation-links", vhost)? {
        if link.exchange.as_deref() == Some(exchange) {
            Links::WithId(&link.id).warn_of_deletion(context, vhost)?;
        }
    }
    Ok(())
}

/// Returns a virtual host's list, which is empty for a user who may not read it.
fn visible_rows<T: DeserializeOwned>(
    context: &Context,
    list: &str,
    vhost: &str,
) -> Result<Vec<T>, Failure> {
    let path = format!("/api/{list}/{}", segment(vhost));
    let response = context.client.send_raw(&Request::new(Method::Get, &path))?;
    Ok(serde_json::from_str(&response.text).unwrap_or_default())
}
