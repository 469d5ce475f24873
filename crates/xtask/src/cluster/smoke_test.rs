//! Smoke test for a running cluster: declares a queue on one node, publishes on a second, consumes
//! on a third, and checks that all routing tables are equal.
//!
//! The test deletes its exchange and queue even if it fails, and uses unique names, so it is safe
//! to run on a cluster that is in use.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use warren_amqp091::Table;
use warren_amqp091_client::{Connection, Event, Login, request};

use super::health;
use super::nodes::Node;

const KEY: &str = "proof";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const DIGEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs the smoke test and prints each step with its duration.
pub fn run(nodes: &[&Node]) -> Result<()> {
    let [first, .., last] = nodes else {
        let [only] = nodes else {
            bail!("the smoke test needs at least one node")
        };
        return run_on_nodes(only, only, only, nodes);
    };
    run_on_nodes(first, nodes.get(1).copied().unwrap_or(last), last, nodes)
}

fn run_on_nodes(declarer: &Node, publisher: &Node, consumer: &Node, all: &[&Node]) -> Result<()> {
    println!("\nsmoke test:");
    let unique = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_nanos();
    let name = format!("xtask.proof.{}.{unique}", std::process::id());
    let mut declaring = connect(declarer).with_context(|| error_context("connect", declarer))?;
    let delivered = round_trip(&mut declaring, &name, declarer, publisher, consumer);
    // After a failure the channel may be closed, so report the original error before any cleanup
    // error.
    let removed = remove(&mut declaring, &name);
    delivered?;
    removed.context("failed to delete the smoke test's exchange and queue")?;
    declaring
        .close()
        .with_context(|| error_context("close", declarer))?;
    compare_digests(all)
}

fn round_trip(
    declaring: &mut Connection,
    name: &str,
    declarer: &Node,
    publisher: &Node,
    consumer: &Node,
) -> Result<()> {
    let mut begin = Instant::now();
    let mut step = |text: String| {
        println!("  {text} in {:.1} ms", begin.elapsed().as_secs_f64() * 1e3);
        begin = Instant::now();
    };
    declare(declaring, name).with_context(|| error_context("declare", declarer))?;
    step(format!(
        "declared an exchange, a queue and a binding through {}",
        declarer.name
    ));

    publish(publisher, name).with_context(|| error_context("publish", publisher))?;
    step(format!(
        "published through {} and received the confirm",
        publisher.name
    ));

    let body = receive(consumer, name).with_context(|| error_context("consume", consumer))?;
    if body != name.as_bytes() {
        bail!(
            "{} delivered a different message from the one published: {}",
            consumer.name,
            String::from_utf8_lossy(&body)
        );
    }
    step(format!("consumed it through {}", consumer.name));
    Ok(())
}

fn error_context(verb: &str, node: &Node) -> String {
    format!("failed to {verb} through {} at {}", node.name, node.amqp)
}

fn connect(node: &Node) -> Result<Connection, warren_amqp091_client::Error> {
    Connection::open(node.amqp, Login::guest(), RESPONSE_TIMEOUT)
}

fn declare(declaring: &mut Connection, name: &str) -> Result<()> {
    declaring.call(request::declare_exchange(name, "direct", true))?;
    declaring.call(request::declare_queue(name, true))?;
    Ok(declaring.call(request::bind(name, name, KEY))?)
}

/// Publishes `name` as the body of a mandatory message and waits for the confirm.
fn publish(node: &Node, name: &str) -> Result<()> {
    let mut connection = connect(node)?;
    connection.call(request::confirm())?;
    let frame_max = connection.frame_max;
    let frames = request::publish(name, KEY, true, Table::EMPTY, name.as_bytes(), frame_max);
    connection.send(&frames)?;
    let event = connection.event("basic.ack")?;
    if let Event::Returned(_) = event {
        bail!("the message was returned: the node's routing table lacks the binding");
    }
    if !matches!(event, Event::Confirm { refused: false, .. }) {
        bail!("expected basic.ack, received {event:?}");
    }
    Ok(connection.close()?)
}

/// Consumes one message, acknowledges it and returns its body.
fn receive(node: &Node, queue: &str) -> Result<Vec<u8>> {
    let mut connection = connect(node)?;
    connection.call(request::consume(queue, "", false))?;
    let event = connection.event("basic.deliver")?;
    let Event::Delivered(delivery) = event else {
        bail!("expected basic.deliver, received {event:?}")
    };
    connection.send(&request::frame(request::ack(delivery.tag, false)))?;
    // Close by hand, because `close` would ignore a duplicate delivery.
    connection.send(&request::frame(request::close()))?;
    let event = connection.event("connection.close-ok")?;
    if event.name() != "connection.close-ok" {
        bail!("expected connection.close-ok, received {event:?}");
    }
    Ok(delivery.message.body.into())
}

fn remove(declaring: &mut Connection, name: &str) -> Result<()> {
    declaring.call(request::delete_queue(name))?;
    Ok(declaring.call(request::delete_exchange(name))?)
}

/// The digest of one node's routing table and the log index at which it was computed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Digest {
    node: String,
    index: u64,
    digest: String,
}

/// Polls the nodes until all report the same applied index, because digests are comparable only at
/// equal indexes.
fn compare_digests(nodes: &[&Node]) -> Result<()> {
    let begin = Instant::now();
    loop {
        let digests: Vec<Digest> = nodes
            .iter()
            .map(|node| fetch_digest(node))
            .collect::<Result<_>>()?;
        if let Some((index, digest)) = common_digest(&digests)? {
            println!(
                "  routing tables match on all {} node(s) at applied index {index}: digest {digest}",
                nodes.len()
            );
            return Ok(());
        }
        if begin.elapsed() > DIGEST_TIMEOUT {
            bail!(
                "the nodes did not reach the same applied index within {} s: {digests:?}",
                DIGEST_TIMEOUT.as_secs()
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns the common index and digest, or `None` if the indexes still differ. Different digests at
/// the same index are an error.
fn common_digest(digests: &[Digest]) -> Result<Option<(u64, String)>> {
    for (position, one) in digests.iter().enumerate() {
        for other in digests.iter().skip(position + 1) {
            if one.index == other.index && one.digest != other.digest {
                bail!(
                    "{} and {} have different routing tables at applied index {}: {} and {}",
                    one.node,
                    other.node,
                    one.index,
                    one.digest,
                    other.digest
                );
            }
        }
    }
    let Some(first) = digests.first() else {
        bail!("no digests to compare")
    };
    Ok(digests
        .iter()
        .all(|digest| digest.index == first.index)
        .then(|| (first.index, first.digest.clone())))
}

fn fetch_digest(node: &Node) -> Result<Digest> {
    const PATH: &str = "/api/routing/digest";
    let (status, body) = health::get(node.http, PATH)
        .with_context(|| format!("failed to fetch the routing digest from {}", node.name))?;
    let response: Value = serde_json::from_str(&body).unwrap_or_default();
    match (
        response.get("applied_index").and_then(Value::as_u64),
        response.get("digest").and_then(Value::as_str),
    ) {
        (Some(index), Some(digest)) if status == 200 => Ok(Digest {
            node: node.name.clone(),
            index,
            digest: digest.to_owned(),
        }),
        _ => bail!("{} responded to {PATH} with {status}: {body}", node.name),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn at(node: &str, index: u64, digest: &str) -> Digest {
        Digest {
            node: node.to_owned(),
            index,
            digest: digest.to_owned(),
        }
    }

    #[test]
    fn digests_agree_only_at_equal_index() {
        assert_eq!(
            common_digest(&[at("a", 3, "x"), at("b", 3, "x")]).unwrap(),
            Some((3, "x".to_owned()))
        );
        assert_eq!(
            common_digest(&[at("a", 3, "x"), at("b", 4, "x")]).unwrap(),
            None
        );
        let text = common_digest(&[at("a", 3, "x"), at("b", 4, "y"), at("c", 3, "z")])
            .unwrap_err()
            .to_string();
        assert!(
            text.starts_with("a and c have different routing tables at applied index 3"),
            "{text}"
        );
    }
}
