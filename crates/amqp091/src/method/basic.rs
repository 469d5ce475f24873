//! Arguments of the classes `basic` (60) and `confirm` (85).

use super::fields::arguments;
use crate::shortstr::ShortStr;
use crate::table::Table;

arguments! {
    /// `basic.qos`
    BasicQos {
        /// Window in bytes; 0 for none.
        prefetch_size: u32,
        /// Window in messages; 0 for none.
        prefetch_count: u16,
        /// RabbitMQ: shared by the whole channel rather than set per new consumer.
        global: bool,
    }

    /// `basic.consume`
    BasicConsume<'a> skip(u16) {
        /// The queue; empty for the last one that this channel declared.
        queue: ShortStr<'a>,
        /// The consumer tag; if empty, the server generates one.
        consumer_tag: ShortStr<'a>,
        /// Do not deliver messages that this connection published.
        no_local: bool,
        /// Deliveries count as acknowledged.
        no_ack: bool,
        /// Request to be the queue's only consumer.
        exclusive: bool,
        /// Do not send a reply method.
        no_wait: bool,
        /// The consumer's arguments.
        arguments: Table<'a>,
    }

    /// `basic.consume-ok`
    BasicConsumeOk<'a> {
        /// The consumer's tag.
        consumer_tag: ShortStr<'a>,
    }

    /// `basic.cancel`; also sent by the server, for example when the queue is deleted.
    BasicCancel<'a> {
        /// The consumer's tag.
        consumer_tag: ShortStr<'a>,
        /// Do not send a reply method.
        no_wait: bool,
    }

    /// `basic.cancel-ok`
    BasicCancelOk<'a> {
        /// The consumer's tag.
        consumer_tag: ShortStr<'a>,
    }

    /// `basic.publish`; content follows.
    BasicPublish<'a> skip(u16) {
        /// The exchange; empty for the default one.
        exchange: ShortStr<'a>,
        /// The routing key.
        routing_key: ShortStr<'a>,
        /// Return the message if it is routed to no queue.
        mandatory: bool,
        /// Return the message if it cannot be delivered to a consumer immediately. RabbitMQ does
        /// not implement this.
        immediate: bool,
    }

    /// `basic.return`; content follows.
    BasicReturn<'a> {
        /// The reply code.
        reply_code: u16,
        /// The reply text.
        reply_text: ShortStr<'a>,
        /// The exchange that the message was published to.
        exchange: ShortStr<'a>,
        /// The message's routing key.
        routing_key: ShortStr<'a>,
    }

    /// `basic.deliver`; content follows. [`crate::write_deliver`] writes both at once.
    BasicDeliver<'a> {
        /// The consumer's tag.
        consumer_tag: ShortStr<'a>,
        /// The delivery's number on this channel.
        delivery_tag: u64,
        /// Whether the message may have been delivered before.
        redelivered: bool,
        /// The exchange that the message was published to.
        exchange: ShortStr<'a>,
        /// The message's routing key.
        routing_key: ShortStr<'a>,
    }

    /// `basic.get`
    BasicGet<'a> skip(u16) {
        /// The queue; empty for the last one that this channel declared.
        queue: ShortStr<'a>,
        /// The message counts as acknowledged.
        no_ack: bool,
    }

    /// `basic.get-ok`; content follows.
    BasicGetOk<'a> {
        /// The delivery's number on this channel.
        delivery_tag: u64,
        /// Whether the message may have been delivered before.
        redelivered: bool,
        /// The exchange that the message was published to.
        exchange: ShortStr<'a>,
        /// The message's routing key.
        routing_key: ShortStr<'a>,
        /// Messages left in the queue.
        message_count: u32,
    }

    /// `basic.ack`; from the server it confirms publishes.
    BasicAck {
        /// The tag of the delivery or the publish.
        delivery_tag: u64,
        /// Also acknowledge all earlier tags.
        multiple: bool,
    }

    /// `basic.reject`
    BasicReject {
        /// The tag of the delivery.
        delivery_tag: u64,
        /// Requeue the message instead of dropping or dead-lettering it.
        requeue: bool,
    }

    /// `basic.recover-async`
    BasicRecoverAsync {
        /// Requeue the messages instead of redelivering them to their original consumer.
        requeue: bool,
    }

    /// `basic.recover`
    BasicRecover {
        /// Requeue the messages instead of redelivering them to their original consumer.
        requeue: bool,
    }

    /// `basic.nack` (RabbitMQ); from the server it reports that a publish was not accepted.
    BasicNack {
        /// The tag of the delivery or the publish.
        delivery_tag: u64,
        /// Also reject all earlier tags.
        multiple: bool,
        /// Requeue the messages instead of dropping or dead-lettering them.
        requeue: bool,
    }

    /// `confirm.select` (RabbitMQ)
    ConfirmSelect {
        /// Do not send a reply method.
        no_wait: bool,
    }
}
