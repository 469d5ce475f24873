//! Adds messages to a queue without routing them, for the import of an offline export.

use crate::admin::Admin;
use crate::admin::browse::Displacement;
use tokio::sync::mpsc;
use warren_admission::{Account, Writer};
use warren_amqp091_session::check_properties;
use warren_model::message::Message;
use warren_model::metadata::{RecordFlags, RecordMetadata, forbid_displacement};
use warren_model::{QueueRef, Refusal};
use warren_node_core::publish::OutgoingMessage;
use warren_node_core::publish::internal::{InternalMessage, InternalPublisher, PublishResult};
use warren_node_core::publish::single::{PublishError, check_sizes};

impl Admin {
    /// Appends messages to a queue, in order, and waits for its decision on all. Each keeps its
    /// exchange and routing key, and is delayed until the given Unix time in milliseconds.
    /// Deduplication does not apply. Returns the indexes of the accepted messages, in ascending order.
    ///
    /// # Errors
    /// Only after [`PublishError::Unknown`] can any message have been added.
    pub async fn import_messages(
        &self,
        to: QueueRef,
        messages: &[(OutgoingMessage<'_>, u64)],
        displacement: Displacement,
    ) -> Result<Vec<usize>, PublishError> {
        let vhost = {
            let table = self.cluster.metadata().table().read();
            table.queue_by_id(to.id).map(|queue| queue.vhost.to_owned())
        };
        let vhost = vhost.as_deref().map_or(Account::Nobody, Account::Vhost);
        self.alarms
            .decide(Writer::Load { vhost }, || [to.location])?;
        let records = messages
            .iter()
            .map(|(message, due_ms)| self.import_record(message, *due_ms));
        let records: Result<Vec<Vec<u8>>, Refusal> = records.collect();
        let records = records.map_err(PublishError::Refused)?;
        let (report, mut results) = mpsc::unbounded_channel();
        let publisher = InternalPublisher::start(self.publish.clone(), move |results| {
            drop(report.send(results))
        });
        let needs_check = displacement.checked_overflow(&self.publish, to).is_some();
        for (tag, mut record) in records.into_iter().enumerate() {
            if needs_check {
                forbid_displacement(&mut record);
            }
            let record = record.into();
            publisher.send(InternalMessage { tag, record, to });
        }
        let (mut outstanding, mut accepted) = (messages.len(), Vec::new());
        while outstanding > 0 {
            let stopping = || PublishError::Unknown("the node is stopping".into());
            for (index, result) in results.recv().await.ok_or_else(stopping)? {
                outstanding -= 1;
                accepted.extend((result == PublishResult::Accepted).then_some(index));
            }
        }
        accepted.sort_unstable();
        Ok(accepted)
    }

    fn import_record(
        &self,
        message: &OutgoingMessage<'_>,
        due_ms: u64,
    ) -> Result<Vec<u8>, Refusal> {
        let settings = self.cluster.settings();
        check_sizes(&settings.limits, message)?;
        // The user id was validated when the message was first published.
        check_properties(message.properties, "", || true)?;
        let mut record = Vec::new();
        let stored = Message::from(*message);
        if !stored.native.is_empty() && !warren_amqp10::has_valid_native_part(&stored) {
            return Err(Refusal::precondition_failed(
                "native_base64 is malformed or does not match the payload; remove it to import the AMQP 0-9-1 form",
            ));
        }
        stored.append(&mut record);
        RecordFlags::MOVED.set_in(&mut record);
        let metadata = RecordMetadata {
            delay_ms: due_ms
                .min(i64::MAX as u64)
                .saturating_sub(self.cluster.clock.now_ms()),
            ..RecordMetadata::from_properties(message.properties, RecordFlags::default())
        };
        if metadata.delay_ms > 0 {
            metadata.write(&mut record, 0);
        }
        Ok(record)
    }
}
