//! Says how many messages a change to a link would discard, before the change is made.

use crate::client::{Method, Request, segment};
use crate::commands::Context;
use crate::commands::preview::AllowLoss;
use crate::failure::Failure;
use crate::output;
use warren_api_types::links::LinkBacklog;
use warren_model::link::is_startable;

/// The links that a command affects.
#[derive(Clone, Copy, Debug)]
pub enum Links<'a> {
    /// Those of the parameter with this component and name.
    OfParameter(&'a str, &'a str),
    /// The federation link with this id.
    WithId(&'a str),
    /// Those of this federated exchange.
    OfExchange(&'a str),
    /// Those of this federated queue.
    OfQueue(&'a str),
    /// All links of the virtual host.
    All,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Stop,
    Deletion,
}

impl Links<'_> {
    /// Warns if stopping the links would discard messages.
    pub fn warn_of_stop(self, context: &Context, vhost: &str) -> Result<(), Failure> {
        self.warn(context, vhost, Change::Stop).map(drop)
    }

    /// Like [`Self::warn_of_stop`], but fails unless the operator has accepted the loss.
    pub fn check_stop(
        self,
        context: &Context,
        vhost: &str,
        allow_loss: AllowLoss,
    ) -> Result<(), Failure> {
        match self.warn(context, vhost, Change::Stop)? && !allow_loss.is_given() {
            true => Err(Failure::Data(
                "nothing was changed; let the destination accept the messages, or discard them with --allow-loss".to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Warns if deleting the links would discard messages.
    pub fn warn_of_deletion(self, context: &Context, vhost: &str) -> Result<(), Failure> {
        self.warn(context, vhost, Change::Deletion).map(drop)
    }

    /// Returns whether the change is known to discard messages.
    fn warn(self, context: &Context, vhost: &str, change: Change) -> Result<bool, Failure> {
        let is_deletion = change == Change::Deletion;
        let (action, lost): (_, fn(&LinkBacklog) -> u64) = match is_deletion {
            true => ("deleting", |link| link.lost_on_delete),
            false => ("stopping", |link| link.lost_on_stop),
        };
        if matches!(self, Self::OfParameter(component, _) if !is_startable(component)) {
            return Ok(false);
        }
        let path = format!("/api/link-backlogs/{}", segment(vhost));
        let response = context.client.send_raw(&Request::new(Method::Get, &path))?;
        // The change itself reports a refusal.
        let mut links: Vec<LinkBacklog> = serde_json::from_str(&response.text).unwrap_or_default();
        links.retain(|link| self.includes(link));
        // The upstream queue of an exchange outlasts a stop.
        links.retain(|link| is_deletion || link.exchange.is_none() || lost(link) > 0);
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
        Ok(!links.is_empty())
    }

    fn includes(self, link: &LinkBacklog) -> bool {
        match self {
            Self::OfParameter(component, name) => link.component == component && link.name == name,
            Self::WithId(id) => link.id.as_deref() == Some(id),
            Self::OfExchange(name) => link.exchange.as_deref() == Some(name),
            Self::OfQueue(name) => link.queue.as_deref() == Some(name),
            Self::All => true,
        }
    }
}
