//! Finds the queues and exchanges of a virtual host that shovels use, so that pruning spares them.

use std::collections::BTreeSet;
use warren_links::{Parameter, Permission};
use warren_model::command::Destination;
use warren_model::link::SHOVEL;
use warren_node::Node;

/// Examines the shovels of all virtual hosts, because a shovel's URI may lead to another one.
pub(super) fn find(node: &Node, vhost: &str) -> BTreeSet<Destination> {
    let mut ends = BTreeSet::new();
    let homes = Vec::from_iter(node.metadata().table().read().vhosts().map(str::to_owned));
    for home in homes {
        let values: Vec<String> = (node.metadata().table().read().parameters(&home))
            .filter(|(key, _)| key.component == SHOVEL)
            .map(|(_, value)| value.to_owned())
            .collect();
        let shovels = (values.iter())
            .filter_map(|value| Parameter::parse(SHOVEL, &serde_json::from_str(value).ok()?)?.ok());
        let used = shovels
            .flat_map(|shovel| shovel.requirements(&home))
            .filter(|required| required.vhost == vhost);
        ends.extend(used.filter_map(|required| object_of(required.permission)));
    }
    ends
}

fn object_of(permission: Permission) -> Option<Destination> {
    match permission {
        Permission::ConfigureQueue(name)
        | Permission::ReadQueue(name)
        | Permission::WriteQueue(name) => Some(Destination::Queue(name)),
        Permission::ReadExchange(name, _) | Permission::WriteExchange(name, _) => {
            Some(Destination::Exchange(name))
        }
        Permission::DefineLinks
        | Permission::Connect
        | Permission::Impersonate
        | Permission::KeepRoute
        | Permission::LogInAs(_) => None,
    }
}
