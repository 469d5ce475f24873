//! Lingering close, which lets a client read all output before its socket closes.
//!
//! Closing a socket that has unread input resets the connection. The reset discards output that the
//! client has not read yet, such as the close reason or `connection.close-ok`. The server therefore
//! shuts down its write side first, and discards input until the client closes too.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// Size of the buffer for discarded input.
const DISCARD_BYTES: usize = 4096;

/// Shuts down the write side of `stream` and waits up to `max_wait` for the client to close.
pub(crate) async fn lingering_close<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    max_wait: Duration,
) {
    let closed = async {
        stream.shutdown().await?;
        let mut dropped = vec![0; DISCARD_BYTES];
        while stream.read(&mut dropped).await? > 0 {}
        io::Result::Ok(())
    };
    // Errors and timeouts need no handling: the stream is dropped either way.
    let _ = timeout(max_wait, closed).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn client_that_keeps_writing_receives_final_output() {
        let (mut client, mut server) = tokio::io::duplex(64);
        let serving = tokio::spawn(async move {
            server.write_all(b"bye").await.unwrap();
            lingering_close(server, TEST_TIMEOUT).await;
            Instant::now()
        });
        client.write_all(&[0; 10_000]).await.unwrap();
        let mut read = Vec::new();
        client.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, b"bye");
        let leaves = Instant::now();
        drop(client);
        let ended = timeout(TEST_TIMEOUT / 2, serving)
            .await
            .expect("the close should finish promptly");
        assert!(ended.unwrap() >= leaves);
    }

    #[tokio::test]
    async fn lingering_close_times_out_if_client_stays_open() {
        let (client, server) = tokio::io::duplex(64);
        let closed = timeout(
            TEST_TIMEOUT,
            lingering_close(server, Duration::from_millis(10)),
        )
        .await;
        closed.expect("the close should time out");
        drop(client);
    }
}
