//! A consuming connection of `warren-bench load`. It runs on its own thread, records each delivery
//! in its checker, and sends acks once per socket read.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result};
use warren_amqp091::{BasicAck, Method};
use warren_amqp091_client::{CHANNEL, Connection, request};

use crate::client::delivery_parser::DeliveryParser;
use crate::report::histogram::Histogram;
use crate::report::meter::Meter;
use crate::verify::checker::DeliveryChecker;
use crate::verify::plan::Plan;
use crate::verify::stamp::Stamp;

/// Acknowledgement settings of a consumer.
#[derive(Clone, Copy, Debug)]
pub struct AckSettings {
    /// Prefetch count; 0 disables acknowledgements.
    pub prefetch: u16,
    /// Whether to send one cumulative ack per socket read.
    pub multiple: bool,
}

/// A consuming connection and its measurements.
#[derive(Debug)]
pub struct Consumer {
    index: usize,
    connection: Connection,
    acks: AckSettings,
    received: DeliveryChecker,
    latency: Histogram,
    deliveries: u64,
}

/// A consumer's results.
#[derive(Debug)]
pub struct ConsumerResult {
    /// The recorded deliveries.
    pub received: DeliveryChecker,
    /// Latencies from a block's write to the read of each delivery.
    pub latency: Histogram,
    /// The error that stopped the consumer early, if any.
    pub error: Option<anyhow::Error>,
}

impl Consumer {
    /// Subscribes `connection` to the queues assigned to consumer `index` out of `consumers`. The
    /// queues must be empty.
    ///
    /// # Errors
    /// Fails if the broker rejects a request.
    pub fn open(
        mut connection: Connection,
        plan: &Arc<Plan>,
        size: u32,
        index: usize,
        consumers: usize,
        acks: AckSettings,
    ) -> Result<Self> {
        if acks.prefetch > 0 {
            connection.call(request::prefetch(acks.prefetch))?;
        }
        for queue in assigned_queues(index, consumers, plan.queues.len()) {
            let tag = queue.to_string();
            let no_ack = acks.prefetch == 0;
            connection.call(request::consume(&plan.queues[queue], &tag, no_ack))?;
        }
        let received = DeliveryChecker::new(Arc::clone(plan), size);
        Ok(Self {
            index,
            connection,
            acks,
            received,
            latency: Histogram::default(),
            deliveries: 0,
        })
    }

    /// Consumes until `meter` signals a stop or an error occurs.
    pub fn run(mut self, meter: &Meter) -> ConsumerResult {
        let error = self.consume(meter).err();
        ConsumerResult {
            received: self.received,
            latency: self.latency,
            error,
        }
    }

    fn consume(&mut self, meter: &Meter) -> Result<()> {
        let mut parser = DeliveryParser::new(self.connection.frame_max);
        let mut acks = Vec::new();
        while !meter.consuming_stopped() {
            let connection = &mut self.connection;
            if connection
                .input
                .fill(&mut connection.socket)
                .context("failed to read deliveries")?
                .is_none()
            {
                continue;
            }
            acks.clear();
            self.process_deliveries(&mut parser, &mut acks, meter)?;
            self.connection.send(&acks).context("failed to send acks")?;
        }
        Ok(())
    }

    /// Records the complete deliveries in the read buffer and appends their acks to `acks`.
    fn process_deliveries(
        &mut self,
        parser: &mut DeliveryParser,
        acks: &mut Vec<u8>,
        meter: &Meter,
    ) -> Result<()> {
        let (now_us, recording) = (meter.now_us(), meter.is_recording());
        let each_acked = self.acks.prefetch > 0 && !self.acks.multiple;
        let (received, latency) = (&mut self.received, &mut self.latency);
        let (mut count, mut last) = (0, 0);
        let used = parser.parse(self.connection.input.unread(), |delivery| {
            let stamp = Stamp::from_bytes(delivery.head);
            received.record(delivery.queue, stamp, delivery.size, delivery.redelivered);
            if recording {
                latency.record(now_us.wrapping_sub(stamp.sent_us));
            }
            if each_acked {
                write_ack(acks, delivery.tag, false);
            }
            count += 1;
            last = delivery.tag;
        })?;
        self.connection.input.consume(used);
        if count > 0 {
            if self.acks.prefetch > 0 && self.acks.multiple {
                write_ack(acks, last, true);
            }
            self.deliveries += count;
            meter.received[self.index].store(self.deliveries, Ordering::Relaxed);
            meter.distinct[self.index].store(
                self.received.distinct_lower_bound(self.deliveries),
                Ordering::Relaxed,
            );
        }
        Ok(())
    }
}

#[inline]
fn write_ack(out: &mut Vec<u8>, delivery_tag: u64, multiple: bool) {
    Method::BasicAck(BasicAck {
        delivery_tag,
        multiple,
    })
    .write(CHANNEL, out);
}

/// Returns the queues assigned to a consumer: every `consumers`-th queue. With more consumers than
/// queues, several share one queue.
fn assigned_queues(index: usize, consumers: usize, queues: usize) -> impl Iterator<Item = usize> {
    (index % queues..queues).step_by(consumers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignment_covers_all_queues_and_consumers() {
        for (consumers, queues) in [(1, 1), (1, 8), (3, 8), (8, 3), (5, 5)] {
            let mut consumer_counts = vec![0; queues];
            for index in 0..consumers {
                let mine: Vec<usize> = assigned_queues(index, consumers, queues).collect();
                assert!(!mine.is_empty());
                mine.iter().for_each(|queue| consumer_counts[*queue] += 1);
            }
            assert!(
                consumer_counts.iter().all(|count| *count > 0),
                "{consumers} consumers, {queues} queues: {consumer_counts:?}"
            );
            if consumers <= queues {
                assert!(consumer_counts.iter().all(|count| *count == 1));
            }
        }
    }

    #[test]
    fn written_ack_decodes() {
        let mut bytes = Vec::new();
        write_ack(&mut bytes, 1 << 40, true);
        let frame = warren_amqp091::parse_frame(&bytes, 4096).unwrap().unwrap();
        let expected = BasicAck {
            delivery_tag: 1 << 40,
            multiple: true,
        };
        assert_eq!(
            Method::decode(frame.payload).unwrap(),
            Method::BasicAck(expected)
        );
        assert_eq!((frame.channel, frame.wire_len()), (CHANNEL, bytes.len()));
    }
}
