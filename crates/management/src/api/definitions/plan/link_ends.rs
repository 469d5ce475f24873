//! Finds the queues and exchanges of a virtual host that shovels use, so that pruning spares them.

use std::collections::BTreeSet;
use warren_links::{Destination as Target, Parameter, Source};
use warren_model::command::Destination;
use warren_model::link::SHOVEL;
use warren_node::Node;

/// Examines the shovels of all virtual hosts, because a shovel's URI may lead to another one.
pub(super) fn find(node: &Node, vhost: &str) -> BTreeSet<Destination> {
    let mut ends = BTreeSet::new();
    let homes = Vec::from_iter(node.metadata().table().read().vhosts().map(str::to_owned));
    for home in homes {
        let values: Vec<String> = node
            .metadata()
            .table()
            .read()
            .parameters(&home)
            .filter(|(key, _)| key.component == SHOVEL)
            .map(|(_, value)| value.to_owned())
            .collect();
        let shovels = values
            .iter()
            .filter_map(|value| Parameter::parse(SHOVEL, &serde_json::from_str(value).ok()?)?.ok());
        for shovel in shovels {
            let Parameter::Shovel(shovel) = shovel else {
                continue;
            };
            let source = Some(match shovel.source {
                Source::Queue { name, .. } => Destination::Queue(name),
                Source::Exchange { name, .. } => Destination::Exchange(name),
            });
            let target = match shovel.destination {
                Target::Queue { name, .. } => Some(Destination::Queue(name)),
                Target::Exchange { name, .. } => name.map(Destination::Exchange),
            };
            // A URI with a host may lead to this cluster too, for example through a load balancer.
            for (uris, end) in [
                (shovel.source_uris, source),
                (shovel.destination_uris, target),
            ] {
                ends.extend(end.filter(|_| uris.iter().any(|uri| uri.vhost_or("/") == vhost)));
            }
        }
    }
    ends
}
