//! Names the durable queue of a shovel from an exchange. The name is a stored format: a release that
//! changed it would abandon the queues of the previous one.

use super::link::LinkId;
use crate::definition::amqp10::Protocol;
use crate::definition::shovel::{Shovel, Source};
use crate::definition::uri::Uri;
use crate::host::Host;
use std::collections::BTreeSet;
use warren_model::QueueId;

/// Returns the queue of a shovel from an exchange, if that queue is in this cluster.
pub fn own_queue_here(host: &dyn Host, id: &LinkId, shovel: &Shovel) -> Option<QueueId> {
    let name = queue_name(&host.announced_identity().1, id, shovel)?;
    let (table, mut uris) = (host.table(), shovel.source_uris.iter());
    uris.find_map(|uri| Some(table.queue(uri.vhost_or("/"), &name)?.id))
}

/// Returns the name, or `None` for a shovel from a queue. Each source has its own name,
/// so a queue has one binding, and the cleanup of an old source never meets the current queue.
pub(crate) fn queue_name(cluster_id: &str, id: &LinkId, shovel: &Shovel) -> Option<String> {
    let Source::Exchange { name, key } = &shovel.source else {
        return None;
    };
    // A local source does not depend on the cluster's id, which a restore from a backup changes.
    let place = |(is_remote, vhost): (bool, _)| (is_remote.then_some(cluster_id), vhost);
    let places: BTreeSet<_> = source_places(shovel).map(place).collect();
    let identity = serde_json::json!([id.vhost, id.name, name, key, places]);
    let hash = blake3::hash(identity.to_string().as_bytes()).to_hex();
    let label = id.name[..id.name.floor_char_boundary(200)].replace(char::is_control, "");
    let prefix = crate::SHOVEL_QUEUE_PREFIX;
    Some(format!("{prefix}{label} {}", &hash[..24]))
}

/// Returns whether a shovel that is edited from `old` to `new` forwards the messages in its old queue.
/// They were collected for the old destination, and no other may get them.
pub(crate) fn inherits_queue(old: &Shovel, new: &Shovel) -> bool {
    let place = |uri: &Uri| (address(uri), uri.vhost_or("/").to_owned());
    let places = |shovel: &Shovel| BTreeSet::from_iter(shovel.destination_uris.iter().map(place));
    reaches_queue(old, new)
        && old.destination == new.destination
        && old.destination_uris.protocol() == new.destination_uris.protocol()
        && places(old) == places(new)
}

/// Returns whether `new` has its queue beside that of `old`, and can unbind that. AMQP 1.0 cannot.
pub(crate) fn reaches_queue(old: &Shovel, new: &Shovel) -> bool {
    matches!(new.source, Source::Exchange { .. })
        && *new.source_uris.protocol() == Protocol::Amqp091
        && BTreeSet::from_iter(source_places(old)) == BTreeSet::from_iter(source_places(new))
        && shares_source_address(old, new)
}

pub(crate) fn shares_source_address(a: &Shovel, b: &Shovel) -> bool {
    let own: BTreeSet<_> = a.source_uris.iter().map(address).collect();
    b.source_uris.iter().any(|uri| own.contains(&address(uri)))
}

fn address(uri: &Uri) -> Option<String> {
    uri.address.as_ref().map(ToString::to_string)
}

/// Returns whether each URI of the source has a host, and its virtual host. The hosts are left out,
/// because another address may lead to the same broker.
fn source_places(shovel: &Shovel) -> impl Iterator<Item = (bool, &str)> {
    let uris = shovel.source_uris.iter();
    uris.map(|uri| (uri.address.is_some(), uri.vhost_or("/")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn name(cluster: &str, shovel: &str, uri: &str, key: &str) -> String {
        let value = json!({"src-uri": uri, "src-exchange": "x", "src-exchange-key": key, "dest-uri": "amqp://"});
        let id = LinkId::shovel("/", shovel);
        queue_name(cluster, &id, &Shovel::parse(&value).unwrap()).unwrap()
    }

    #[test]
    fn queue_name_depends_on_the_source_but_not_on_its_address() {
        let first = name("a", "s", "amqp://h", "k");
        assert_eq!(first, name("a", "s", "amqp://u:p@other:1/%2F", "k"));
        assert_ne!(first, name("b", "s", "amqp://h", "k"));
        assert_ne!(first, name("a", "s\n", "amqp://h", "k"));
        assert_ne!(first, name("a", "s", "amqp://h/other", "k"));
        assert_ne!(first, name("a", "s", "amqp://h", "other"));
        assert_eq!(name("a", "s", "amqp://", ""), name("b", "s", "amqp://", ""));
        assert!(name("a", &"é".repeat(300), "amqp://", "").len() <= 255);
    }
}
