//! Finds or creates the queue from which a link receives.

use super::{LinkContext, Resolution, Terminus, declare_if_missing};
use crate::address::Address;
use crate::error::ProtocolError;
use warren_amqp10::condition;
use warren_model::QueueRef;
use warren_session_host::{
    Action, Completion, Host, HostReply, HostRequest, NoLease, Operation, Step, is_reply_address,
};

const FILTERS: &str = "selectors and filters";

/// A resolved source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    /// A queue from which the connection may consume.
    Queue {
        name: String,
        queue: QueueRef,
        is_stream: bool,
    },
    /// A direct reply-to address, which the session must open.
    DirectReplies,
}

/// The resolution of a source.
#[derive(Debug)]
pub(crate) struct ResolveSource {
    resolution: Resolution,
    /// `None` for a new direct reply-to address.
    queue: Option<String>,
    /// A feature that the link needs, and that only streams have.
    stream_feature: Option<&'static str>,
}

impl ResolveSource {
    pub(crate) fn new(
        terminus: Terminus<'_>,
        link: LinkContext<'_>,
        host: &mut impl Host,
    ) -> Result<Self, ProtocolError> {
        let stream_feature = match terminus.is_browsing {
            true => Some("distribution-mode copy"),
            false => terminus.is_filtered.then_some(FILTERS),
        };
        Ok(match terminus.parse_address()? {
            None | Some(Address::ExchangeV1 { .. }) if terminus.is_filtered => {
                let text = format!("only streams support {FILTERS}");
                return Err(ProtocolError::link(condition::NOT_IMPLEMENTED, text));
            }
            None if terminus.is_dynamic && terminus.is_volatile => {
                Self::direct_replies(terminus, link)?
            }
            None if terminus.is_dynamic => {
                let name = link.dynamic_name(host);
                Self::queue([Action::DeclareQueue(link.own_queue(&name, host))], name)
            }
            Some(Address::Queue(name) | Address::DeclaredQueue(name))
                if is_reply_address(&name) =>
            {
                Self {
                    resolution: Resolution::new(Operation::new([Action::FindReplyAddress(
                        name.clone(),
                    )])),
                    queue: Some(name),
                    stream_feature: None,
                }
            }
            Some(Address::Queue(name) | Address::DeclaredQueue(name))
                if stream_feature.is_some() =>
            {
                Self {
                    stream_feature,
                    ..Self::queue([], name)
                }
            }
            Some(Address::Queue(name)) => Self::queue([], name),
            Some(Address::DeclaredQueue(name)) => {
                Self::queue([declare_if_missing(link.vhost, &name, host)], name)
            }
            Some(Address::ExchangeV1 { .. }) if terminus.outlives_connection => {
                let text = "a subscription ends with its link; to keep messages, bind a durable queue and receive from /queues/QUEUE";
                return Err(ProtocolError::link(condition::NOT_IMPLEMENTED, text));
            }
            Some(Address::ExchangeV1 { name, key }) if !name.is_empty() => {
                let key = key.unwrap_or_default();
                Self::subscription(name, key, terminus.is_durable, link, host)
            }
            None | Some(Address::Exchange { .. } | Address::ExchangeV1 { .. }) => {
                let description = "invalid source address: expected /queues/QUEUE";
                return Err(ProtocolError::link(condition::INVALID_FIELD, description));
            }
        })
    }

    /// Runs until the source is resolved or must wait.
    pub(crate) fn advance(
        &mut self,
        reply: Option<HostReply>,
        host: &mut impl Host,
    ) -> Result<Step<Result<Source, ProtocolError>>, NoLease> {
        let step = self.resolution.advance(reply, host)?;
        Ok(step.map(|result| match (self.queue.clone(), result?) {
            (None, _) => Ok(Source::DirectReplies),
            // Most clients ignore the source in the response, so they would consume the wrong messages.
            (Some(name), Completion::Description(found))
                if let Some(feature) = self.stream_feature
                    && found.kind != "stream" =>
            {
                let text = format!("'{name}' is a queue, and only streams support {feature}");
                Err(ProtocolError::link(condition::NOT_IMPLEMENTED, text))
            }
            (Some(name), Completion::Description(found)) => Ok(Source::Queue {
                name,
                queue: found.queue,
                is_stream: found.kind == "stream",
            }),
            // An existing direct reply-to address has no description.
            (Some(name), _) => Err(ProtocolError::link(
                condition::RESOURCE_LOCKED,
                format!("only its creator may consume from queue '{name}'"),
            )),
        }))
    }

    /// Returns the request that deletes the link's own queue, if one may exist.
    pub(crate) fn cleanup(&self) -> Option<HostRequest> {
        self.resolution.cleanup.clone()
    }

    fn direct_replies(
        terminus: Terminus<'_>,
        link: LinkContext<'_>,
    ) -> Result<Self, ProtocolError> {
        if !link.is_settled || !terminus.ends_with_link || terminus.is_durable {
            return Err(ProtocolError::link(
                condition::NOT_IMPLEMENTED,
                "a volatile queue needs settled transfers, the expiry policy link-detach, and no durability or timeout",
            ));
        }
        Ok(Self {
            resolution: Resolution::new(Operation::new([])),
            queue: None,
            stream_feature: None,
        })
    }

    /// Consumes from a new queue that is bound to `exchange`. A durable source's backlog is on disk.
    fn subscription(
        exchange: String,
        key: String,
        is_durable: bool,
        link: LinkContext<'_>,
        host: &mut impl Host,
    ) -> Self {
        let name = format!("amq.gen-{}", host.unique_name_suffix());
        let mut declaration = link.own_queue(&name, host);
        declaration.command.auto_delete = true;
        if is_durable {
            let mut arguments = warren_amqp091::OwnedTable::new();
            declaration.command.arguments = arguments.put("x-queue-mode", "lazy").to_bytes();
        }
        Self::queue(declaration.bound_to(exchange, key), name)
    }

    fn queue(setup: impl IntoIterator<Item = Action>, name: String) -> Self {
        Self {
            resolution: Resolution::new(Operation::before_consuming(&name, setup)),
            queue: Some(name),
            stream_feature: None,
        }
    }
}
