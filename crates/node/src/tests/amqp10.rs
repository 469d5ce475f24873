//! Tests of the choice of protocol, against an in-process node.

use crate::node::Node;
use crate::testing::{TEST_TIMEOUT, start};
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use warren_amqp10::{AMQP_HEADER, Close, Open, OwnedMap, SASL_HEADER, SaslInit};

/// Opens and closes a connection, of which the node reads `chunk` bytes at a time. Returns the
/// node's output.
async fn open_and_close(node: &Arc<Node>, chunk: usize) -> String {
    let mut input = SASL_HEADER.to_vec();
    let init = SaslInit {
        mechanism: "ANONYMOUS",
        ..SaslInit::default()
    };
    init.encode(&mut input);
    input.extend(AMQP_HEADER);
    let properties = OwnedMap::new(|map| {
        map.symbol("product").string("test");
    });
    let open = Open {
        properties: properties.elements(),
        ..Open::default()
    };
    open.encode(0, &mut input);
    Close::default().encode(0, &mut input);

    let (mut client, server) = tokio::io::duplex(chunk);
    let exchange = async move {
        let mut output = Vec::new();
        client.write_all(&input).await.unwrap();
        client.read_to_end(&mut output).await.unwrap();
        String::from_utf8_lossy(&output).into_owned()
    };
    let serve = node.clone().serve(server, ([127, 0, 0, 1], 1).into());
    let both = timeout(TEST_TIMEOUT, futures::future::join(exchange, serve));
    both.await.unwrap().0
}

fn opened_connections(node: &Node) -> u64 {
    let churn = node.admin.process().churn;
    churn.get("connection_created").map_or(0, |n| n.total)
}

#[tokio::test]
async fn header_selects_protocol_however_it_is_split() {
    let node = start().await;
    for chunk in [1, 5, 8, 4096] {
        let output = open_and_close(&node, chunk).await;
        assert!(output.contains("ANONYMOUS-RELAY"), "{output:?}");
        assert!(!output.contains("amqp:"), "{output:?}");
    }
    assert_eq!((opened_connections(&node), node.session_count()), (4, 0));
}
