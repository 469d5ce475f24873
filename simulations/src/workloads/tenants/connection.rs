//! A tenant's AMQP 0-9-1 connection. Unlike [`crate::client::Client`], it sends any frames, is told when it is
//! blocked, and leaves the verdict on each failure to its tenant.

use crate::cluster::AMQP_PORT;
use crate::options::node_name;
use bytes::BytesMut;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use turmoil::net::TcpStream;
use warren_amqp091::{Method, ShortStr};
use warren_amqp091_client::{
    Decoder, Delivery, Event, FRAME_MAX, Handshake, Limit, Login, Reply, Termination, request,
};

/// The longest wait for a response. It allows for an election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a tenant could not continue.
pub(super) enum Interruption {
    Blocked,
    Nacked,
    Closed(String),
    Unanswered,
    Invalid(String),
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocked => f.write_str("was blocked"),
            Self::Nacked => f.write_str("had a publish nacked"),
            Self::Closed(cause) => write!(f, "was closed ({cause})"),
            Self::Unanswered => write!(f, "got no response for {RESPONSE_TIMEOUT:?}"),
            Self::Invalid(data) => write!(f, "got invalid data: {data}"),
        }
    }
}

pub(super) type Progress<T = ()> = Result<T, Interruption>;

pub(super) struct Connection {
    stream: TcpStream,
    incoming: BytesMut,
    decoder: Decoder,
    published: u64,
    unconfirmed: BTreeSet<u64>,
    replies: VecDeque<Reply>,
    deliveries: VecDeque<Delivery>,
}

impl Connection {
    pub(super) async fn open(node: usize, vhost: &str) -> Progress<Self> {
        let stream = TcpStream::connect((node_name(node), AMQP_PORT)).await;
        let mut connection = Self {
            stream: stream.map_err(closed)?,
            incoming: BytesMut::new(),
            decoder: Decoder::strict(),
            published: 0,
            unconfirmed: BTreeSet::new(),
            replies: VecDeque::new(),
            deliveries: VecDeque::new(),
        };
        let mut handshake = Handshake::new(Login {
            vhost: ShortStr::truncated(vhost),
            capabilities: &["connection.blocked"],
            frame_max: Limit::Exactly(FRAME_MAX),
            heartbeat_s: Limit::Exactly(0),
            ..Login::guest()
        });
        while let Some((bytes, response)) = handshake.step() {
            connection.write(&bytes).await?;
            if response.is_some() {
                let handled = handshake.handle_reply(&connection.next_reply().await?.payload);
                handled.map_err(|error| Interruption::Invalid(error.to_string()))?;
            }
        }
        Ok(connection)
    }

    pub(super) async fn call<'m>(&mut self, method: impl Into<Method<'m>>) -> Progress {
        self.call_all(&[request::frame(method)]).await
    }

    /// Sends encoded requests at once, and waits for their replies.
    pub(super) async fn call_all(&mut self, requests: &[Vec<u8>]) -> Progress {
        self.write(&requests.concat()).await?;
        for _ in requests {
            self.next_reply().await?;
        }
        Ok(())
    }

    /// Sends encoded messages on a channel with confirms, and waits for those.
    pub(super) async fn publish(&mut self, messages: &[Vec<u8>]) -> Progress {
        let first = self.published + 1;
        self.published += messages.len() as u64;
        self.unconfirmed.extend(first..=self.published);
        self.write(&messages.concat()).await?;
        while !self.unconfirmed.is_empty() {
            self.read_event().await?;
        }
        Ok(())
    }

    pub(super) async fn next_delivery(&mut self) -> Progress<Delivery> {
        loop {
            match self.deliveries.pop_front() {
                Some(delivery) => return Ok(delivery),
                None => self.read_event().await?,
            }
        }
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Progress {
        let written = timeout(RESPONSE_TIMEOUT, self.stream.write_all(bytes)).await;
        written
            .map_err(|_| Interruption::Unanswered)?
            .map_err(closed)
    }

    async fn next_reply(&mut self) -> Progress<Reply> {
        loop {
            match self.replies.pop_front() {
                Some(reply) => return Ok(reply),
                None => self.read_event().await?,
            }
        }
    }

    async fn read_event(&mut self) -> Progress {
        match self.next_event().await? {
            Event::Blocked(true) => return Err(Interruption::Blocked),
            Event::Confirm { refused: true, .. } => return Err(Interruption::Nacked),
            Event::Cancelled(_) => return Err(closed("its consumer was cancelled")),
            Event::Confirm { tag, multiple, .. } => {
                let first = if multiple { 0 } else { tag };
                self.unconfirmed
                    .retain(|other| !(first..=tag).contains(other));
            }
            Event::Reply(reply) => self.replies.push_back(reply),
            Event::Delivered(got) | Event::GetOk(got) => self.deliveries.push_back(got),
            Event::Blocked(false) | Event::Returned(_) | Event::Oversized { .. } => {}
        }
        Ok(())
    }

    async fn next_event(&mut self) -> Progress<Event> {
        loop {
            match self.decoder.next_event(&mut self.incoming, 0) {
                Ok(Some(event)) => return Ok(event),
                Ok(None) => {}
                Err(Termination::Closed(close)) if !matches!(close.code, 501..=505 | 541) => {
                    return Err(closed(close.text));
                }
                Err(end) => return Err(Interruption::Invalid(format!("{end:?}"))),
            }
            let read = timeout(RESPONSE_TIMEOUT, self.stream.read_buf(&mut self.incoming)).await;
            if read
                .map_err(|_| Interruption::Unanswered)?
                .map_err(closed)?
                == 0
            {
                return Err(closed("the node closed the socket"));
            }
        }
    }
}

fn closed(cause: impl ToString) -> Interruption {
    Interruption::Closed(cause.to_string())
}
