//! Checks a destination before anything is consumed for it.

use crate::client::{Connection, passive_exchange, short, table};
use crate::definition::AckMode;
use crate::definition::shovel::Destination;
use crate::status::Failure;
use warren_amqp091::{ACCESS_REFUSED, ConfirmSelect, QueueDeclare};
use warren_amqp091_client::CHANNEL;

/// Where a link publishes.
pub(super) enum Target {
    Shovel(Destination),
    /// The plan has such links only for local objects that exist.
    FederatedExchange,
    FederatedQueue,
}

impl Target {
    /// Makes sure that the target exists, and configures the channel for publishing.
    pub(super) async fn prepare(
        &self,
        destination: &mut Connection,
        ack_mode: AckMode,
    ) -> Result<(), Failure> {
        match self {
            Self::Shovel(Destination::Queue { name, declare }) => {
                let declare = durable_queue(name, declare.as_deref());
                destination.ensure_queue(declare).await?;
            }
            Self::Shovel(Destination::Exchange {
                name: Some(name), ..
            }) if !name.is_empty() && !destination.is_amqp10() => {
                // A user may be allowed to publish to an exchange but not to inspect it.
                destination
                    .try_call(passive_exchange(name), ACCESS_REFUSED)
                    .await?;
            }
            Self::Shovel(Destination::Exchange { .. })
            | Self::FederatedExchange
            | Self::FederatedQueue => {}
        }
        // In AMQP 1.0 this attaches the sender, which also checks an exchange.
        if ack_mode == AckMode::OnConfirm || destination.is_amqp10() {
            let select = ConfirmSelect { no_wait: false };
            destination.call(CHANNEL, select).await?;
        }
        Ok(())
    }
}

/// Returns a declaration with `arguments`, or a passive one without.
pub(super) fn durable_queue<'a>(name: &'a str, arguments: Option<&'a [u8]>) -> QueueDeclare<'a> {
    QueueDeclare {
        queue: short(name),
        passive: arguments.is_none(),
        durable: true,
        arguments: table(arguments.unwrap_or_default()),
        ..QueueDeclare::default()
    }
}
