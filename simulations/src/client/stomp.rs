//! One STOMP 1.2 connection. Its frames have only text that needs no escapes.

use super::socket::{Decoded, Socket};
use super::{ClientError, ClientResult};
use crate::cluster::STOMP_PORT;
use crate::oracle::Oracle;
use std::collections::BTreeMap;
use std::time::Duration;

/// A frame of the server.
#[derive(Debug)]
pub(crate) struct Frame {
    command: String,
    headers: BTreeMap<String, String>,
    body: String,
}

/// A connection that the server has accepted.
pub(crate) struct StompClient {
    socket: Socket,
}

impl Frame {
    fn decode(input: &[u8]) -> Decoded<Self> {
        let Some(end) = input.iter().position(|byte| *byte == 0) else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&input[..end]);
        let parts = text.trim_start_matches('\n').split_once("\n\n");
        let (head, body) = parts.ok_or_else(|| format!("the frame {text}"))?;
        let (command, headers) = head.split_once('\n').unwrap_or((head, ""));
        // Of a repeated header, the first counts.
        let headers = headers
            .lines()
            .rev()
            .filter_map(|line| line.split_once(':'));
        let frame = Self {
            command: command.to_owned(),
            headers: headers.map(|(k, v)| (k.to_owned(), v.to_owned())).collect(),
            body: body.to_owned(),
        };
        Ok(Some((frame, end + 1)))
    }

    /// Returns the value of a header, which is empty if the frame lacks it.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub(crate) fn body(&self) -> &str {
        &self.body
    }
}

impl StompClient {
    /// Connects to a node as the default user, without heart-beats.
    pub(crate) async fn connect(
        oracle: &Oracle,
        host: &str,
        node: usize,
        limit: Duration,
    ) -> ClientResult<Self> {
        let socket = Socket::dial(oracle, host, node, STOMP_PORT).await?;
        let mut client = Self { socket };
        let opened = async {
            client.send("CONNECT\naccept-version:1.2", "").await?;
            client.response("CONNECTED", limit).await
        };
        let opened = opened.await;
        opened.inspect_err(|error| client.socket.check_error("CONNECT", error))?;
        Ok(client)
    }

    pub(crate) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Sends a frame. `head` has the command and the headers, each on its own line.
    pub(crate) async fn send(&mut self, head: &str, body: &str) -> ClientResult<()> {
        let frame = format!("{head}\n\n{body}\0");
        self.socket.write(frame.as_bytes(), &frame).await
    }

    /// Returns the next frame, which must have this command, or `None` if none arrives in time.
    pub(crate) async fn receive(
        &mut self,
        command: &str,
        within: Duration,
    ) -> ClientResult<Option<Frame>> {
        let frame = self.socket.read(within, Frame::decode).await?;
        frame.map(|frame| self.expect(command, frame)).transpose()
    }

    /// Like [`Self::receive`], for a frame that the server owes the client.
    pub(crate) async fn response(&mut self, command: &str, limit: Duration) -> ClientResult<Frame> {
        let frame = self.socket.read_response(limit, Frame::decode).await?;
        self.expect(command, frame)
    }

    fn expect(&self, command: &str, frame: Frame) -> ClientResult<Frame> {
        if frame.command == command {
            Ok(frame)
        } else if frame.command == "ERROR" && !frame.body.contains("INTERNAL_ERROR") {
            let text = format!("{}: {}", frame.header("message"), frame.body.trim_end());
            Err(ClientError::ConnectionClosed(0, text))
        } else {
            Err(self.socket.report_unexpected(frame))
        }
    }
}
