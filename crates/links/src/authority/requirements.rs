//! Lists the permissions that a link needs on the objects that its definition names.

use crate::definition::Parameter;
use crate::definition::shovel::{Destination, Shovel, Source};
use crate::definition::upstream::Upstream;
use crate::definition::uri::Uris;
use crate::plan::{Definition, LinkId, LinkKind};
use warren_amqp091::{Table, Value};

/// A permission that a link's authors must have in one virtual host of this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requirement {
    /// The key of the URI that leads to the virtual host, or `None` for the link's own.
    pub uri_key: Option<&'static str>,
    /// The virtual host.
    pub vhost: String,
    /// The permission.
    pub permission: Permission,
}

/// Something that a user may be allowed to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Set policies and parameters.
    DefineLinks,
    /// Open the virtual host.
    Connect,
    /// Declare the queue.
    ConfigureQueue(String),
    /// Consume from the queue.
    ReadQueue(String),
    /// Publish to the queue, if the node checks destination queues.
    WriteQueue(String),
    /// Bind to the exchange, with the key if it is known.
    ReadExchange(String, Option<String>),
    /// Publish to the exchange, with the key if it is known.
    WriteExchange(String, Option<String>),
    /// Publish with another user's name in `user_id`.
    Impersonate,
    /// Put messages into a queue with any exchange and routing key.
    KeepRoute,
    /// Let a node log in under this name. The node's connections to its own host are loopback
    /// connections, so they would open the accounts that are restricted to those.
    /// `None` is the user of anonymous logins.
    LogInAs(Option<String>),
}

impl Parameter {
    /// Returns the requirements for starting this parameter in `vhost`. The links of an
    /// upstream need more, depending on the objects that policies select.
    pub fn requirements(&self, vhost: &str) -> Vec<Requirement> {
        let mut all = Requirements::new(vhost);
        match self {
            Self::Shovel(shovel) => all.add_shovel(shovel),
            Self::Upstream(upstream) => all.add_upstream(upstream, vhost, &[]),
            Self::UpstreamSet => {}
        }
        all.0
    }
}

/// Returns the requirements for running a link.
pub(crate) fn of_link(id: &LinkId, definition: &Definition) -> Vec<Requirement> {
    let mut all = Requirements::new(&id.vhost);
    match definition {
        Definition::Shovel(shovel) => all.add_shovel(shovel),
        Definition::Federated(link) => {
            let remote_name = id.upstream_name.clone();
            let (read, write) = match id.kind {
                LinkKind::Queue => (
                    Permission::ReadQueue(remote_name),
                    publish_to_queue(&id.name),
                ),
                LinkKind::Exchange | LinkKind::Shovel => (
                    Permission::ReadExchange(remote_name, None),
                    vec![Permission::WriteExchange(id.name.clone(), None)],
                ),
            };
            all.add_upstream(&link.upstream, &id.vhost, &[read]);
            all.add(None, &id.vhost, &write);
        }
    }
    all.0
}

struct Requirements(Vec<Requirement>);

impl Requirements {
    fn new(vhost: &str) -> Self {
        let mut all = Self(Vec::new());
        all.add(None, vhost, &[Permission::DefineLinks, Permission::Connect]);
        all
    }

    fn add_shovel(&mut self, shovel: &Shovel) {
        let source = match &shovel.source {
            Source::Queue { name, declare } => [
                declare_queue(name, declare.as_deref()),
                vec![Permission::ReadQueue(name.clone())],
            ]
            .concat(),
            Source::Exchange { name, key } => {
                vec![Permission::ReadExchange(name.clone(), Some(key.clone()))]
            }
        };
        self.add_uris("src-uri", &shovel.source_uris, "/", &source);
        let mut destination = match &shovel.destination {
            Destination::Queue { name, declare } => [
                declare_queue(name, declare.as_deref()),
                publish_to_queue(name),
            ]
            .concat(),
            Destination::Exchange { name, key } => {
                let write = |name: &String| Permission::WriteExchange(name.clone(), key.clone());
                name.iter().map(write).collect()
            }
        };
        destination.extend(shovel.sets_user_id().then_some(Permission::Impersonate));
        destination.extend(shovel.keeps_route.then_some(Permission::KeepRoute));
        self.add_uris("dest-uri", &shovel.destination_uris, "/", &destination);
    }

    fn add_upstream(&mut self, upstream: &Upstream, vhost: &str, permissions: &[Permission]) {
        self.add_uris("uri", &upstream.uris, vhost, permissions);
        if upstream.keeps_route {
            self.add(None, vhost, &[Permission::KeepRoute]);
        }
        if upstream.trusts_user_id && upstream.uris.iter().any(|uri| uri.address.is_some()) {
            self.add(None, vhost, &[Permission::Impersonate]);
        }
    }

    /// Requires the permissions in the virtual host of each URI that has no host, and the login of
    /// each other URI.
    fn add_uris(
        &mut self,
        key: &'static str,
        uris: &Uris,
        default_vhost: &str,
        permissions: &[Permission],
    ) {
        for uri in uris.iter() {
            let vhost = uri.vhost_or(default_vhost);
            if uri.address.is_none() {
                self.add(Some(key), vhost, &[Permission::Connect]);
                self.add(Some(key), vhost, permissions);
            } else if uri.is_anonymous() {
                self.add(Some(key), vhost, &[Permission::LogInAs(None)]);
            } else if uri.may_send_password() {
                self.add(
                    Some(key),
                    vhost,
                    &[Permission::LogInAs(Some(uri.user.clone()))],
                );
            }
        }
    }

    fn add(&mut self, uri_key: Option<&'static str>, vhost: &str, permissions: &[Permission]) {
        self.0
            .extend(permissions.iter().map(|permission| Requirement {
                uri_key,
                vhost: vhost.to_owned(),
                permission: permission.clone(),
            }));
    }
}

/// Returns the permissions to declare a missing queue with these arguments, if it is declared.
fn declare_queue(queue: &str, arguments: Option<&[u8]>) -> Vec<Permission> {
    let Some(arguments) = arguments else {
        return Vec::new();
    };
    let mut permissions = vec![Permission::ConfigureQueue(queue.to_owned())];
    let arguments = Table::parse(arguments).unwrap_or_default();
    if let Some(Value::LongStr(exchange)) = arguments.get("x-dead-letter-exchange") {
        permissions.extend([
            Permission::ReadQueue(queue.to_owned()),
            Permission::WriteExchange(String::from_utf8_lossy(exchange).into_owned(), None),
        ]);
    }
    permissions
}

fn publish_to_queue(queue: &str) -> Vec<Permission> {
    vec![
        Permission::WriteExchange(String::new(), Some(queue.to_owned())),
        Permission::WriteQueue(queue.to_owned()),
    ]
}
