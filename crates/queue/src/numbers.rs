//! The numbers that a queue shows to clients and operators.

use rkyv::{Archive, Deserialize, Serialize};
use std::time::Duration;

/// Between two moments of which a [`FlowMeter`] remembers the flow.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Numbers that declare-ok and listings show.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MessageCounts {
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Messages that consumers hold.
    pub unacked: u64,
    /// Record bytes of all its messages.
    pub bytes: u64,
    /// Consumers.
    pub consumers: u32,
}

/// Further numbers, for operators.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueGauges {
    /// Messages that wait for the end of a delay.
    pub delayed: u64,
    /// Messages on their way to the dead-letter exchange.
    pub dead_lettering: u64,
    /// Messages that are parked.
    pub parked: u64,
    /// Body bytes of ready messages.
    pub ready_bytes: u64,
    /// Body bytes of messages that consumers hold.
    pub unacked_bytes: u64,
    /// Bytes in its leader's memory.
    pub memory_bytes: u64,
    /// How long the oldest ready message has waited.
    pub oldest_age_ms: u64,
    /// When a client last did something with it, or its leader began to serve it.
    pub active_ms: u64,
    /// An operator has paused it.
    pub paused: bool,
    /// A consumer could take a message at once.
    pub has_capacity: bool,
}

macro_rules! flow {
    ($($name:ident $what:literal,)+) => {
        /// How many messages went through a queue, by the names of `message_stats`.
        #[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Flow {
            $(#[doc = $what] pub $name: u64,)+
        }

        impl Flow {
            /// Each count with its name.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($name), self.$name),)+].into_iter()
            }

            fn since(&self, earlier: &Self) -> Self {
                Self { $($name: self.$name - earlier.$name,)+ }
            }
        }
    };
}

flow! {
    publish "Messages that arrived.",
    deliver "Deliveries to consumers that acknowledge.",
    deliver_no_ack "Deliveries to consumers that do not.",
    get "Gets that are to be acknowledged.",
    get_no_ack "Gets that are not.",
    get_empty "Gets that found nothing.",
    redeliver "Deliveries and gets that were not a message's first.",
    ack "Acknowledgements.",
    dead_letter "Dead letters that their targets took.",
    drop "Messages that died and went nowhere.",
}

impl Flow {
    /// Deliveries and gets of all kinds.
    pub fn deliver_get(&self) -> u64 {
        self.deliver + self.deliver_no_ack + self.get + self.get_no_ack
    }
}

/// A queue's flow at its present leader, and its details.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlowStats {
    /// Since the leader began to serve it.
    pub total: Flow,
    /// In the last `over_ms`.
    pub recent: Flow,
    /// 5 to 10 seconds, while somebody looks or messages flow.
    pub over_ms: u64,
    /// How it is now.
    pub details: QueueGauges,
}

/// Remembers the flow of two earlier moments, so that nothing ticks for an idle queue.
#[derive(Debug)]
pub(crate) struct FlowMeter {
    last: (Duration, Flow),
    previous: (Duration, Flow),
}

impl FlowMeter {
    pub(crate) fn new(now: Duration) -> Self {
        let start = (now, Flow::default());
        Self {
            last: start,
            previous: start,
        }
    }

    #[inline]
    pub(crate) fn tick(&mut self, now: Duration, total: &Flow) {
        if now.saturating_sub(self.last.0) >= SAMPLE_INTERVAL {
            self.previous = std::mem::replace(&mut self.last, (now, *total));
        }
    }

    pub(crate) fn stats(&mut self, now: Duration, total: Flow, details: QueueGauges) -> FlowStats {
        self.tick(now, &total);
        FlowStats {
            total,
            recent: total.since(&self.previous.1),
            over_ms: now.saturating_sub(self.previous.0).as_millis() as u64,
            details,
        }
    }
}
