//! Gets that fetch several messages in one request to the queue's leader, as those of the HTTP API do.

use super::{Client, ClientResult, OPERATION_TIMEOUT, WireDelivery, short};
use crate::invariants::IsolatedLeaders;
use tokio::time::Instant;
use warren_amqp091::BasicGet;
use warren_amqp091_client::request;
use warren_model::message::{GET_RECORDS_CAPABILITY, Message};

impl Client {
    /// Replaces this connection with one that must use [`Self::get_many`] instead of [`Self::get`].
    pub(crate) async fn switch_to_batched_gets(mut self) -> ClientResult<Self> {
        let (oracle, host, node) = (self.oracle.clone(), self.host.clone(), self.node);
        let heartbeat_s = u16::try_from(self.heartbeat.as_secs()).unwrap_or(u16::MAX);
        let disconnects = self.disconnects.take();
        self.close().await?;
        let login = ("/", GET_RECORDS_CAPABILITY);
        Self::connect_with(login, &oracle, &host, node, heartbeat_s, disconnects).await
    }

    /// Fetches up to `count` messages, which must be settled.
    pub(crate) async fn get_many(
        &mut self,
        queue: &str,
        count: u16,
    ) -> ClientResult<Vec<WireDelivery>> {
        self.oracle.count_operation();
        let since = self.oracle.now();
        let got = self.exchange_batched_get(queue, count).await;
        let got = self.check_result("basic.get", since, got);
        let got = self.reopen_if_closed(got).await?;
        let verdict = IsolatedLeaders::check_get(&self.oracle, self.node, queue, since);
        self.oracle.report_if_failed(IsolatedLeaders::NAME, verdict);
        if got.len() > count.into() {
            let description = format_args!("{} messages for a get of {count}", got.len());
            return Err(self.report_protocol_error(description));
        }
        Ok(got)
    }

    async fn exchange_batched_get(
        &mut self,
        queue: &str,
        count: u16,
    ) -> ClientResult<Vec<WireDelivery>> {
        let until = Instant::now() + OPERATION_TIMEOUT;
        let qos = request::frame(request::prefetch(count));
        let get = request::frame(BasicGet {
            queue: short(queue),
            no_ack: false,
        });
        // The reply to the second basic.qos marks the end of the messages.
        self.write(&[&qos[..], &get, &qos].concat(), until).await?;
        self.wait_for("basic.qos-ok", until).await?;
        let mut messages = Vec::new();
        loop {
            match self.next_method(until).await? {
                Some(response) if response.name == "basic.qos-ok" => return Ok(messages),
                Some(response) if response.name != "basic.get-empty" => {
                    self.report_unexpected(&response, "basic.get-ok");
                }
                Some(_) | None => {}
            }
            if let Some(mut got) = self.get_response.take() {
                let record = got.message.body.clone();
                let message = Message::read(&record, 0);
                let message = message.map_err(|error| self.report_protocol_error(error))?;
                got.message.body = record.slice_ref(message.body);
                messages.push(got);
            }
        }
    }
}
