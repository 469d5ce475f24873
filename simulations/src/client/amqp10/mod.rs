//! AMQP 1.0 for the simulated client.
//!
//! A workload connects over AMQP 0-9-1, and may then switch to an AMQP 1.0 connection. The client's
//! methods that change the topology, publish, consume, get, settle and close keep their meaning, so the
//! same workloads and invariants cover both protocols. [`Links`] maps those methods to frames, and this
//! module moves the frames over the socket.

mod links;
mod management;
mod message;
mod receiver;

pub(super) use links::Links;

use super::{
    CONNECT_TIMEOUT, Client, ClientError, ClientResult, Event, OPERATION_TIMEOUT, check_error,
};
use crate::invariants::{LINK_CREDIT, LINKS_CONTINUE};
use crate::oracle::Oracle;
use bytes::Buf as _;
use management::Request;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout_at};
use warren_amqp10::{OwnedMap, Role, Value, condition};
use warren_amqp10_client::{Error, Violation};
use warren_amqp091::Method;

/// The interval at which a waiting client checks for an overdue answer.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The conditions with which a broker blames the client for a protocol error.
const PROTOCOL_ERRORS: [&str; 8] = [
    condition::DECODE_ERROR,
    condition::FRAMING_ERROR,
    condition::HANDLE_IN_USE,
    condition::INVALID_FIELD,
    condition::MESSAGE_SIZE_EXCEEDED,
    condition::TRANSFER_LIMIT_EXCEEDED,
    condition::UNATTACHED_HANDLE,
    condition::WINDOW_VIOLATION,
];

impl Client {
    /// Replaces this connection with an AMQP 1.0 connection to the same node, if that is
    /// still running. `seed` determines the new connection's habits.
    pub(crate) async fn switch_to_amqp10(mut self, seed: u64) -> ClientResult<Self> {
        let (oracle, host, node) = (self.oracle.clone(), self.host.clone(), self.node);
        if !Self::may_serve(&oracle, node) {
            return Ok(self);
        }
        let disconnects = self.disconnects.take();
        self.close().await?;
        let since = oracle.now();
        let stream = super::dial(node, Instant::now() + CONNECT_TIMEOUT)
            .await
            .inspect_err(|failure| check_error(&oracle, &host, node, "connect", since, failure))?;
        let links = Links::new(&oracle, &host, seed);
        // No connection is silent for as long as the node's idle timeout, so none sends heartbeats.
        let mut client = Self::new(stream, oracle, host, node, 0);
        (client.links, client.disconnects) = (Some(Box::new(links)), disconnects);
        client.complete("open").await?;
        Ok(client)
    }

    /// Returns whether a node is running, and has joined its cluster.
    pub(crate) fn may_serve(oracle: &Oracle, node: usize) -> bool {
        oracle.running().iter().any(|(number, running)| {
            *number == node && running.metadata().table().has_served_level()
        })
    }

    pub(crate) fn is_amqp10(&self) -> bool {
        self.links.is_some()
    }

    /// Attaches a link with a dynamic terminus, and returns the name of its queue.
    pub(crate) async fn attach_dynamic(&mut self, role: Role) -> ClientResult<String> {
        let link = self.links().attach_dynamic(role);
        self.complete("attach").await?;
        let queue = self.links().adopt_dynamic(link, role);
        queue.ok_or_else(|| self.report_protocol_error("a dynamic terminus without its address"))
    }

    /// Attaches a receiver with credit that is never renewed, and waits until the queue knows of it.
    pub(crate) async fn consume_with_credit(
        &mut self,
        queue: &str,
        credit: u16,
    ) -> ClientResult<()> {
        self.links().consume_with_credit(queue, credit);
        self.complete("attach").await
    }

    /// Subscribes to `key` on `amq.topic`, without credit. The attach is sent with the next operation.
    pub(crate) fn start_subscription(&mut self, key: &str) {
        self.links().subscribe(key);
    }

    /// Detaches the senders and receivers, which requeues all unsettled deliveries.
    pub(crate) async fn detach(&mut self) -> ClientResult<()> {
        self.record_settlement(0, true, true);
        self.links().detach();
        self.complete("detach").await?;
        self.links().remove_detached();
        self.events
            .retain(|event| !matches!(event, Event::Delivered(_)));
        Ok(())
    }

    /// Sends the equivalent of `method` on the management link, and returns the response's fields.
    pub(super) async fn manage(&mut self, method: Method<'_>) -> ClientResult<OwnedMap> {
        let request = Request::from_method(&method).expect("the method has no management request");
        let (operation, since) = (
            format!("{} {}", request.verb, request.path),
            self.oracle.now(),
        );
        self.oracle.count_operation();
        self.oracle
            .trace(&self.host, format_args!("requests {operation}"));
        self.links().request(&request);
        self.complete(&operation).await?;
        let response = self
            .links()
            .take_response()
            .expect("the request is complete");
        self.check_result(&operation, since, request.result_of(response))
    }

    fn links(&mut self) -> &mut Links {
        self.links.as_mut().expect("the operation needs AMQP 1.0")
    }

    /// Makes later gets read a stream from `offset` on, with an SQL filter. Returns `None` on an
    /// AMQP 0-9-1 connection.
    pub(crate) fn select_from_stream(&mut self, offset: u64, sql: &str) -> Option<()> {
        self.links.as_mut()?.filter = OwnedMap::new(|map| {
            map.symbol("start")
                .descriptor(Value::Symbol(b"rabbitmq:stream-offset-spec"))
                .value(Value::Ulong(offset));
            map.symbol("sql-filter")
                .descriptor(Value::Symbol(b"amqp:sql-filter"))
                .string(sql);
        });
        Some(())
    }

    /// Exchanges frames until the latest operation on [`Links`] is complete.
    pub(super) async fn complete(&mut self, operation: &str) -> ClientResult<()> {
        let (since, until) = (self.oracle.now(), Instant::now() + OPERATION_TIMEOUT);
        let mut result = self.flush_links().await;
        while result.is_ok() && self.links.as_deref().is_some_and(Links::is_waiting) {
            result = self.exchange_frames(until).await;
        }
        // A drain may wait for as long as its queue has no leader. `Links` checks its deadline.
        if result == Err(ClientError::TimedOut)
            && self.links.as_deref().is_some_and(Links::awaits_flow)
        {
            result = Err(ClientError::Disconnected);
        }
        self.check_result(operation, since, result)
    }

    /// Reads once, queues the resulting events, and sends the resulting frames.
    pub(super) async fn exchange_frames(&mut self, until: Instant) -> ClientResult<()> {
        let Some(links) = &mut self.links else {
            return Ok(());
        };
        let wake = until.min(Instant::now() + CHECK_INTERVAL);
        match timeout_at(wake, self.stream.read_buf(&mut self.incoming)).await {
            Ok(Ok(0)) => return Err(ClientError::Lost("closed by the node".into())),
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(ClientError::Lost(error.to_string())),
            Err(_) => {
                links.check_silence();
                return (wake < until).ok_or(ClientError::TimedOut);
            }
        }
        let consumed = links.handle_input(&self.incoming, &mut self.events);
        let consumed = consumed.map_err(|error| self.check_link_error(&error))?;
        self.incoming.advance(consumed);
        self.flush_links().await
    }

    async fn flush_links(&mut self) -> ClientResult<()> {
        let output = self.links.as_deref_mut().map(Links::take_output);
        let Some(output) = output.filter(|output| !output.is_empty()) else {
            return Ok(());
        };
        match self
            .write(&output, Instant::now() + OPERATION_TIMEOUT)
            .await
        {
            // A caller may continue after a timeout, but a part of a frame has been written.
            Err(ClientError::TimedOut) => self
                .report_timeout("write")
                .map_err(|_| ClientError::Disconnected),
            written => written,
        }
    }

    /// Reports a violation unless a fault can explain the error.
    fn check_link_error(&self, error: &Error) -> ClientError {
        let must_continue = |link| {
            self.links
                .as_ref()
                .is_some_and(|links| links.must_continue(link))
        };
        let may_lack_quorum = || {
            let since = self.oracle.now().saturating_sub(OPERATION_TIMEOUT);
            self.oracle.shard_may_have_lost_quorum_since(since)
        };
        let invariant = match error {
            Error::Violation(
                Violation::CreditExceeded
                | Violation::WindowExceeded
                | Violation::DeliveryCount { .. },
            ) => Some(LINK_CREDIT),
            Error::Violation(_) => return self.report_protocol_error(error),
            Error::Ended { condition, .. } if PROTOCOL_ERRORS.contains(&condition.as_str()) => {
                Some("no-internal-error")
            }
            // The receivers of a classic queue are detached while its shard has no majority.
            Error::Ended {
                link: Some(_),
                condition,
                ..
            } if condition == condition::ILLEGAL_STATE && may_lack_quorum() => None,
            Error::Ended {
                link, performative, ..
            } => (*performative == "end" || link.is_some_and(must_continue))
                .then_some(LINKS_CONTINUE),
            Error::Login(_) => None,
        };
        if let Some(invariant) = invariant {
            self.oracle
                .report_violation(invariant, format_args!("{}: {error}", self.host));
        }
        ClientError::Lost(error.to_string())
    }
}
