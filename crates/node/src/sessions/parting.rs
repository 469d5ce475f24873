//! Sockets that are closed so that the client can read all that it was sent.
//!
//! A socket that is closed while something in it is unread is reset, and with it goes what the
//! client has not read yet: why it was closed, or that its own close was answered. So this side
//! says first that it writes no more, and drops what still comes until the client closes, too.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// Bytes that are dropped at once.
const DISCARD_BYTES: usize = 4096;

/// Closes a stream, and waits for so long at most until the client has done so, too.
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
    // However it ends, there is nothing left to do.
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
        let ended = timeout(TEST_TIMEOUT / 2, serving).await.expect("at once");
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
        closed.expect("it has had its time");
        drop(client);
    }
}
