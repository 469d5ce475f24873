//! The TCP connection of an MQTT or STOMP client, whose protocols need no state between packets.

use super::{ClientError, ClientResult, OPERATION_TIMEOUT, check_error};
use crate::options::node_name;
use crate::oracle::Oracle;
use std::fmt;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};
use turmoil::net::TcpStream;

/// The time within which a node that is reachable must respond. It allows for the requests that
/// precede a CONNACK, each of which may take 10 s.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The first unit of the input and its length, or `None` if it is incomplete.
pub(super) type Decoded<T> = Result<Option<(T, usize)>, String>;

/// A connection to one node.
pub(crate) struct Socket {
    oracle: Oracle,
    /// The client's name in the timeline.
    host: String,
    node: usize,
    opened_at: Duration,
    stream: TcpStream,
    incoming: Vec<u8>,
}

impl Socket {
    pub(super) async fn dial(
        oracle: &Oracle,
        host: &str,
        node: usize,
        port: u16,
    ) -> ClientResult<Self> {
        let opened_at = oracle.now();
        let dialled = timeout(DIAL_TIMEOUT, TcpStream::connect((node_name(node), port))).await;
        let stream = dialled.map_err(|_| ClientError::Disconnected)?;
        let stream = stream
            .map_err(lost)
            .inspect_err(|error| check_error(oracle, host, node, "dial", opened_at, error))?;
        Ok(Self {
            oracle: oracle.clone(),
            host: host.to_owned(),
            node,
            opened_at,
            stream,
            incoming: Vec::new(),
        })
    }

    pub(crate) fn node(&self) -> usize {
        self.node
    }

    /// Returns whether the node's process has neither stopped nor paused since the dial.
    pub(crate) fn was_reachable(&self) -> bool {
        self.oracle.was_reachable_since(self.node, self.opened_at)
    }

    /// Reports a violation, unless a disturbance explains the error.
    pub(crate) fn check_error(&self, operation: &str, error: &ClientError) {
        let since = self.oracle.now().saturating_sub(RESPONSE_TIMEOUT);
        check_error(&self.oracle, &self.host, self.node, operation, since, error);
    }

    /// Reports a response that a conforming client must never get.
    pub(crate) fn report_unexpected(&self, response: impl fmt::Debug) -> ClientError {
        let text = format!("{} got {response:?} from {}", self.host, self.server());
        self.oracle.report_violation("no-internal-error", text);
        ClientError::Disconnected
    }

    /// Writes `bytes`, which the trace shows as `shown`.
    pub(super) async fn write(&mut self, bytes: &[u8], shown: impl fmt::Debug) -> ClientResult<()> {
        self.oracle.count_operation();
        let text = format_args!("sends to {}: {shown:?}", self.server());
        self.oracle.trace(&self.host, text);
        let written = timeout(OPERATION_TIMEOUT, self.stream.write_all(bytes)).await;
        let timed_out = |_| super::write_timeout(&self.oracle, self.node, self.opened_at);
        written.map_err(timed_out)?.map_err(lost)
    }

    /// Returns the next unit of the input, or `None` if none arrives in time.
    pub(super) async fn read<T: fmt::Debug>(
        &mut self,
        within: Duration,
        decode: impl Fn(&[u8]) -> Decoded<T>,
    ) -> ClientResult<Option<T>> {
        let until = Instant::now() + within;
        loop {
            let decoded = decode(&self.incoming).map_err(|error| self.report_unexpected(error))?;
            if let Some((unit, len)) = decoded {
                self.incoming.drain(..len);
                let text = format_args!("got from {}: {unit:?}", self.server());
                self.oracle.trace(&self.host, text);
                return Ok(Some(unit));
            }
            let Ok(read) = timeout_at(until, self.stream.read_buf(&mut self.incoming)).await else {
                return Ok(None);
            };
            if read.map_err(lost)? == 0 {
                return Err(ClientError::Lost("the node closed the socket".to_owned()));
            }
        }
    }

    /// Like [`Self::read`], for a response. A client with a shorter limit than [`RESPONSE_TIMEOUT`]
    /// gives up without blaming the node.
    pub(super) async fn read_response<T: fmt::Debug>(
        &mut self,
        limit: Duration,
        decode: fn(&[u8]) -> Decoded<T>,
    ) -> ClientResult<T> {
        self.read(limit, decode).await?.ok_or(give_up(limit))
    }

    fn server(&self) -> String {
        node_name(self.node)
    }
}

/// Returns the error of a client that has waited for `limit` without a response.
pub(crate) fn give_up(limit: Duration) -> ClientError {
    match limit < RESPONSE_TIMEOUT {
        true => ClientError::Disconnected,
        false => ClientError::TimedOut,
    }
}

fn lost(error: std::io::Error) -> ClientError {
    ClientError::Lost(error.to_string())
}
