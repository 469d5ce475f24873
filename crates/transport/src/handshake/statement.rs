//! Carries the statements by which two nodes verify that they share a history. The transport does not
//! interpret them; see [`crate::Handler::statement`].
//!
//! Each side of a main link sends one on the handshake stream, as a
//! little-endian `u16` length and the bytes. The acceptor's follows its hello. The dialler sends its
//! own only after it has accepted that one, so the exchange adds no round trip. The reply to a
//! probe ends with one too.

use crate::Hello;
use crate::handshake::refuse;
use crate::link::close::Disconnect;
use crate::transport::TransportState;
use quinn::{Connection, ReadExactError, RecvStream, SendStream};

pub(super) async fn send(
    inner: &TransportState,
    stream: &mut SendStream,
    peer: &Hello,
) -> Result<(), Disconnect> {
    let statement = inner.handler.statement(peer);
    let len = u16::try_from(statement.len())
        .map_err(|_| Disconnect::Lost("this node's identity statement is too long".into()))?;
    let bytes = [&len.to_le_bytes()[..], &statement].concat();
    stream
        .write_all(&bytes)
        .await
        .map_err(|error| Disconnect::Lost(error.to_string()))
}

/// Reads the peer's statement, and refuses the link unless the handler accepts it.
pub(super) async fn verify(
    inner: &TransportState,
    connection: &Connection,
    stream: &mut RecvStream,
    peer: &Hello,
) -> Result<(), Disconnect> {
    let statement = read(stream).await?;
    inner
        .handler
        .verify(peer, &statement)
        .map_err(|problem| refuse(connection, problem))
}

pub(super) async fn read(stream: &mut RecvStream) -> Result<Vec<u8>, Disconnect> {
    let lost = |error: ReadExactError| Disconnect::Lost(error.to_string());
    let mut len = [0; 2];
    stream.read_exact(&mut len).await.map_err(lost)?;
    let mut statement = vec![0; u16::from_le_bytes(len).into()];
    stream.read_exact(&mut statement).await.map_err(lost)?;
    Ok(statement)
}
