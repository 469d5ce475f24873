//! The clients of streams. They check [`offsets`], [`deduplication`] and a consumer [`group`].

mod deduplication;
mod group;
mod offsets;

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use warren_amqp091_client::stream::{self, StreamConnection, StreamError};

use crate::checker::{FindingClass, Findings};
use crate::network::{Addresses, NODES};
use crate::shared::RoundState;

/// Time between publishes.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// Delay between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than it takes to mark a node down, so that a group member outlasts the loss of its turn.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs all stream clients until the round has ended, and returns their findings.
pub fn run(shared: &RoundState, nodes: [Addresses; NODES], hang_limit: Duration) -> Findings {
    let (turns, listeners) = (&Mutex::default(), nodes.map(|node| node.stream));
    std::thread::scope(|scope| {
        let mut clients =
            vec![scope.spawn(move || deduplication::run(shared, listeners, hang_limit))];
        for (node, at) in nodes.into_iter().enumerate() {
            let reader = offsets::StreamClient::new(shared, node, at.amqp);
            clients.push(scope.spawn(move || reader.run(hang_limit)));
            let member = group::Member::new(shared, turns, node, at.stream);
            clients.push(scope.spawn(move || member.run(hang_limit)));
        }
        let mut findings = Findings::default();
        for client in clients {
            findings.merge(
                client
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            );
        }
        findings
    })
}

/// Opens a connection of the stream protocol, and creates the stream unless it exists.
fn connect(address: SocketAddr, name: &str) -> Result<StreamConnection, StreamError> {
    let handshake = stream::handshake("guest", "guest", "/");
    let mut connection = StreamConnection::open(address, &handshake, RESPONSE_TIMEOUT)?;
    connection.request(&stream::create(name))?;
    Ok(connection)
}

/// Waits before the next connection. A fault can explain any failure but a malformed frame.
fn end_session(result: Result<(), StreamError>, shared: &RoundState, findings: &mut Findings) {
    if let Err(StreamError::Malformed(error)) = result {
        findings.add(FindingClass::Broken, false, shared.now(), || {
            error.to_string()
        });
    }
    std::thread::sleep(RETRY_INTERVAL);
}
