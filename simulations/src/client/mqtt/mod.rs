//! One MQTT connection. The state of its session belongs to the workload.

mod packet;

pub(crate) use packet::{Ack, Connect, Message, Packet, Request, Version};

use super::socket::{Socket, give_up};
use super::{ClientError, ClientResult};
use crate::cluster::MQTT_PORT;
use crate::oracle::Oracle;
use std::time::Duration;

/// The lowest reason code of a failure.
pub(crate) const FAILURE: u8 = 0x80;
/// The reason codes that blame the client for a malformed or forbidden packet. The first two are
/// return codes of MQTT 3.1.1. A refused login is not among them: unlike the server, a simulated node
/// accepts clients before it has its users.
const PROTOCOL_ERRORS: [u8; 11] = [1, 2, 0x81, 0x82, 0x84, 0x85, 0x8F, 0x90, 0x93, 0x94, 0x95];

/// A connection that the server has accepted.
pub(crate) struct MqttClient {
    socket: Socket,
    version: Version,
    /// See [`Connect::has_rival`].
    has_rival: bool,
    is_session_present: bool,
}

impl MqttClient {
    /// Connects to a node, and waits for its CONNACK for as long as `limit`.
    pub(crate) async fn connect(
        oracle: &Oracle,
        node: usize,
        connect: &Connect,
        limit: Duration,
    ) -> ClientResult<Self> {
        let mut client = Self {
            socket: Socket::dial(oracle, &connect.client_id, node, MQTT_PORT).await?,
            version: connect.version,
            has_rival: connect.has_rival,
            is_session_present: false,
        };
        let opened = client.open(connect, limit).await;
        opened.inspect_err(|error| client.check_error("CONNECT", error))?;
        Ok(client)
    }

    async fn open(&mut self, connect: &Connect, limit: Duration) -> ClientResult<()> {
        self.send(Request::Connect(connect)).await?;
        let response = self.response(limit).await?;
        let Packet::Connack { is_session_present } = response else {
            return Err(self.socket.report_unexpected(response));
        };
        self.is_session_present = is_session_present;
        Ok(())
    }

    pub(crate) fn socket(&self) -> &Socket {
        &self.socket
    }

    pub(crate) fn version(&self) -> Version {
        self.version
    }

    pub(crate) fn is_session_present(&self) -> bool {
        self.is_session_present
    }

    pub(crate) async fn send(&mut self, request: Request<'_>) -> ClientResult<()> {
        self.socket
            .write(&request.encode(self.version), request)
            .await
    }

    /// Returns the next packet, or `None` if none arrives in time.
    pub(crate) async fn receive(&mut self, within: Duration) -> ClientResult<Option<Packet>> {
        let version = self.version;
        let decode = |input: &[u8]| Packet::decode(input, version);
        let packet = self.socket.read(within, decode).await?;
        let Some(Packet::Closing { code, reason }) = packet else {
            return Ok(packet);
        };
        let is_unexpected = PROTOCOL_ERRORS.contains(&code) || reason.contains("INTERNAL_ERROR");
        let error = ClientError::ConnectionClosed(code.into(), reason);
        Err(match is_unexpected {
            true => self.socket.report_unexpected(error),
            false => error,
        })
    }

    /// Returns the next packet, which the server owes the client.
    pub(crate) async fn response(&mut self, limit: Duration) -> ClientResult<Packet> {
        self.receive(limit).await?.ok_or(give_up(limit))
    }

    /// Reports a violation, unless a disturbance or a rival's takeover explains the error.
    pub(crate) fn check_error(&self, operation: &str, error: &ClientError) {
        let may_be_takeover = match error {
            ClientError::ConnectionClosed(_, reason) if reason.contains("taken over") => true,
            // That version gives no reasons.
            ClientError::ConnectionClosed(..) | ClientError::Lost(_) => self.version == Version::V3,
            ClientError::TimedOut | ClientError::Disconnected | ClientError::ChannelClosed(..) => {
                false
            }
        };
        if !(self.has_rival && may_be_takeover) {
            self.socket.check_error(operation, error);
        }
    }
}
