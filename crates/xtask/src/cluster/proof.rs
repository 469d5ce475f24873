//! The main job, once through all nodes: declared on one node, published on the next, consumed on the third, and all routing tables equal.
//!
//! The objects that it declares are removed again, also when it fails; names are new each time, so
//! that it may run on a cluster in use.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use warren_client::{Connection, Event, Login, ReplyMethod, request};
use warren_protocol::Table;

use super::health;
use super::nodes::Node;

const KEY: &str = "proof";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const DIGEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Proves it, printing each step with its time.
pub fn run(nodes: &[&Node]) -> Result<()> {
    let [first, .., last] = nodes else {
        let [only] = nodes else {
            bail!("there is no node to prove anything with")
        };
        return run_on_nodes(only, only, only, nodes);
    };
    run_on_nodes(first, nodes.get(1).copied().unwrap_or(last), last, nodes)
}

fn run_on_nodes(declarer: &Node, publisher: &Node, consumer: &Node, all: &[&Node]) -> Result<()> {
    println!("\nproof of the main job:");
    let unique = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_nanos();
    let name = format!("xtask.proof.{}.{unique}", std::process::id());
    let mut declaring = connect(declarer).with_context(|| error_context("connect", declarer))?;
    let delivered = round_trip(&mut declaring, &name, declarer, publisher, consumer);
    // After a failure the channel may be gone, and the failure says more than what follows from it.
    let removed = remove(&mut declaring, &name);
    delivered?;
    removed.context("the proof's exchange and queue cannot be removed")?;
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
        "published through {}, and had it confirmed",
        publisher.name
    ));

    let body = receive(consumer, name).with_context(|| error_context("consume", consumer))?;
    if body != name.as_bytes() {
        bail!(
            "{} delivered another message than the one published: {}",
            consumer.name,
            String::from_utf8_lossy(&body)
        );
    }
    step(format!("consumed it through {}", consumer.name));
    Ok(())
}

fn error_context(verb: &str, node: &Node) -> String {
    format!("cannot {verb} through {} at {}", node.name, node.amqp)
}

fn connect(node: &Node) -> Result<Connection, warren_client::Error> {
    Connection::open(node.amqp, Login::guest(), RESPONSE_TIMEOUT)
}

fn declare(declaring: &mut Connection, name: &str) -> Result<()> {
    declaring.call(request::declare_exchange(name, "direct", true))?;
    declaring.call(request::declare_queue(name, true))?;
    Ok(declaring.call(request::bind(name, name, KEY))?)
}

/// Publishes the name as a message that must be routed, and waits until it is confirmed.
fn publish(node: &Node, name: &str) -> Result<()> {
    let mut connection = connect(node)?;
    connection.call(request::confirm())?;
    let frame_max = connection.frame_max;
    let frames = request::publish(name, KEY, true, Table::EMPTY, name.as_bytes(), frame_max);
    connection.send(&frames)?;
    let event = connection.event("basic.ack")?;
    if let Event::Returned(_) = event {
        bail!("it found no queue for the message: its routing table lacks the binding");
    }
    if !matches!(event, Event::Confirm { refused: false, .. }) {
        bail!("it answered the publish with {event:?}");
    }
    Ok(connection.close()?)
}

/// Consumes until one message has come, and acknowledges it.
fn receive(node: &Node, queue: &str) -> Result<Vec<u8>> {
    let mut connection = connect(node)?;
    connection.call(request::consume(queue, "", false))?;
    let event = connection.event("basic.deliver")?;
    let Event::Delivered(delivery) = event else {
        bail!("it sent {event:?} instead of basic.deliver")
    };
    connection.send(&request::frame(request::ack(delivery.tag, false)))?;
    // Not `close`, which would pass over a second delivery of the one message.
    connection.send(&request::frame(request::close()))?;
    let event = connection.event("connection.close-ok")?;
    if event != Event::Reply(ReplyMethod::Other("connection.close-ok")) {
        bail!("it sent {event:?} instead of connection.close-ok");
    }
    Ok(delivery.body)
}

fn remove(declaring: &mut Connection, name: &str) -> Result<()> {
    declaring.call(request::delete_queue(name))?;
    Ok(declaring.call(request::delete_exchange(name))?)
}

/// One node's routing table: the log index it stands for, and its digest.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Digest {
    node: String,
    index: u64,
    digest: String,
}

/// Digests say something only at equal index, so the nodes are asked until they are there together.
fn compare_digests(nodes: &[&Node]) -> Result<()> {
    let begin = Instant::now();
    loop {
        let digests: Vec<Digest> = nodes
            .iter()
            .map(|node| fetch_digest(node))
            .collect::<Result<_>>()?;
        if let Some((index, digest)) = common_digest(&digests)? {
            println!(
                "  routing tables are equal on all {} at applied index {index}: digest {digest}",
                nodes.len()
            );
            return Ok(());
        }
        if begin.elapsed() > DIGEST_TIMEOUT {
            bail!(
                "the nodes are not at the same applied index within {} s: {digests:?}",
                DIGEST_TIMEOUT.as_secs()
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Index and digest if all are equal, `None` if the indices are not yet, an error if two differ at the same index.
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
        bail!("no node was asked for its digest")
    };
    Ok(digests
        .iter()
        .all(|digest| digest.index == first.index)
        .then(|| (first.index, first.digest.clone())))
}

fn fetch_digest(node: &Node) -> Result<Digest> {
    const PATH: &str = "/api/routing/digest";
    let (status, body) = health::get(node.http, PATH)
        .with_context(|| format!("cannot ask {} for its digest", node.name))?;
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
        _ => bail!("{} answered {PATH} with {status}: {body}", node.name),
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
