//! Parses the parameters that define links. The HTTP API validates new values with this code, and
//! each node parses the stored values with it.

pub(crate) mod amqp10;
pub(crate) mod credentials;
mod error;
mod fields;
pub(crate) mod overrides;
pub(crate) mod section_overrides;
pub(crate) mod shovel;
#[cfg(test)]
mod tests;
pub(crate) mod upstream;
pub(crate) mod uri;
pub(crate) mod uri_query;

pub use error::DefinitionError;

use crate::settings::Settings;
use error::Problem;
use fields::Fields;
use serde_json::Value;
use shovel::Shovel;
use std::time::Duration;
use upstream::Upstream;
use uri::Uris;
use warren_model::link::{SHOVEL, UPSTREAM, UPSTREAM_SET};

const RECONNECT_DELAY_DEFAULT: Duration = Duration::from_secs(5);
/// Shorter delays are raised to this, so that a failing link does not flood a broker.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(100);

/// A valid parameter of one of the components that define links.
#[derive(Clone, PartialEq, Debug)]
pub enum Parameter {
    /// A shovel.
    Shovel(Box<Shovel>),
    /// A federation upstream.
    Upstream(Box<Upstream>),
    /// A set of federation upstreams.
    UpstreamSet,
}

impl Parameter {
    /// Parses a value, or returns `None` if `component` has nothing to do with links.
    pub fn parse(component: &str, value: &Value) -> Option<Result<Self, DefinitionError>> {
        Some(match component {
            SHOVEL => Shovel::parse(value).map(|shovel| Self::Shovel(shovel.into())),
            UPSTREAM => Upstream::parse(value).map(|upstream| Self::Upstream(upstream.into())),
            UPSTREAM_SET => upstream::check_set(value).map(|()| Self::UpstreamSet),
            _ => return None,
        })
    }

    /// Returns whether all URIs name this cluster, so that the links cannot compete with those of
    /// another.
    pub fn is_local(&self) -> bool {
        let mut lists = self.uri_lists().into_iter();
        lists.all(|(_, uris)| uris.are_local())
    }

    /// Returns each list of URIs with its key.
    pub(crate) fn uri_lists(&self) -> Vec<(&'static str, &Uris)> {
        match self {
            Self::Shovel(shovel) => vec![
                ("src-uri", &shovel.source_uris),
                ("dest-uri", &shovel.destination_uris),
            ],
            Self::Upstream(upstream) => vec![("uri", &upstream.uris)],
            Self::UpstreamSet => Vec::new(),
        }
    }

    /// Checks that the links may be started: `settings` allow every host and file in the URIs, and a
    /// shovel does not feed its own source. Parsing accepts both, because stored values may have them.
    ///
    /// # Errors
    /// Names the first problem.
    pub fn check_allowed(&self, settings: &Settings) -> Result<(), DefinitionError> {
        if matches!(self, Self::Shovel(shovel) if shovel.feeds_its_source()) {
            return Err(DefinitionError::of_value(Problem::Loop));
        }
        self.uri_lists().into_iter().try_for_each(|(key, uris)| {
            let mut addresses = uris.iter().filter_map(|uri| uri.address.as_ref());
            let checked = addresses.try_for_each(|address| settings.check(address).map(drop));
            checked.map_err(|cause| DefinitionError::of_key(key, Problem::NotAllowed(cause)))
        })
    }
}

/// When a link acknowledges a delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AckMode {
    /// After the destination has confirmed the message.
    OnConfirm,
    /// After the message has been written to the destination.
    OnPublish,
    /// Never: the source acknowledges automatically.
    NoAck,
}

/// The options that all kinds of links have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TransferOptions {
    pub(crate) ack_mode: AckMode,
    /// 0 means unlimited.
    pub(crate) prefetch: u16,
    /// `None` means that the link is not retried after a failure.
    pub(crate) reconnect_delay: Option<Duration>,
}

impl TransferOptions {
    fn parse(fields: &mut Fields<'_>, prefetch_key: &'static str) -> Result<Self, DefinitionError> {
        let ack_mode = match fields.one_of("ack-mode", &["on-confirm", "on-publish", "no-ack"])? {
            Some("on-publish") => AckMode::OnPublish,
            Some("no-ack") => AckMode::NoAck,
            Some(_) | None => AckMode::OnConfirm,
        };
        let delay = fields.seconds("reconnect-delay")?;
        let delay = delay.unwrap_or(RECONNECT_DELAY_DEFAULT);
        Ok(Self {
            ack_mode,
            prefetch: fields.integer(prefetch_key, 0..=u16::MAX)?.unwrap_or(1000),
            reconnect_delay: (!delay.is_zero()).then(|| delay.max(RECONNECT_DELAY_MIN)),
        })
    }
}
