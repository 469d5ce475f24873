//! Definitions that an import passes over, so that files come in as people have them, and again and
//! again.
//!
//! Flow: after the file is read and before anything is refused, objects that exist already with
//! other properties are taken out of the import, and so are those that could not come about and
//! harm nobody: streams, queues and exchanges of plugins' types, the broker's own exchanges, and
//! bindings of which an end is missing. Each is named, but for the broker's own, which are there as
//! they should be. A definition in a virtual host that does not exist is left in, and so refused.
//! Parts of rows are passed over before the file is read: [`pass_over_parts`].

use super::pairs::rows;
use super::read::Definitions;
use crate::nodes::EXCHANGE_TYPES;
use crate::vhosts::UNSET;
use crate::{CHUNK, users};
use serde_json::{Map, Value as Json};
use std::collections::{HashMap, HashSet};
use warren_model::Definition;
use warren_model::command::{Binding, DeclareExchange, Destination};
use warren_node::Node;
use warren_protocol::{Table as FieldTable, Value};
use warren_routing::{Table, is_predeclared};

/// The name prefix of the broker's own exchanges.
const OWN: &str = "amq.";
/// The prefix of plugins' exchange types. An unknown type without it is misspelt, and refused.
const OF_PLUGINS: &str = "x-";
const QUEUE_TYPE: &str = "x-queue-type";
const STREAM: &str = "stream";
const MQTT: &str = "rabbit_mqtt_qos0_queue";
const MD5: &str = "rabbit_password_hashing_md5";

/// Whether a definition stays in the import.
enum Verdict {
    Stays,
    /// It is there without having been declared.
    Own,
    /// Why it is passed over.
    Passed(String),
}

/// Objects that an import brings and later parts of it may need.
#[derive(Default)]
struct Given {
    vhosts: HashSet<String>,
    /// By virtual host.
    exchanges: HashMap<String, HashSet<String>>,
    queues: HashMap<String, HashSet<String>>,
}

/// Takes out of a file's rows what would have them refused; returns the objects, each with a note.
pub(super) fn pass_over_parts(
    table: &Table,
    file: &mut Map<String, Json>,
) -> Vec<(String, String)> {
    let name = |row: &Json, key: &str| row[key].as_str().unwrap_or_default().to_owned();
    let (mut dropped, mut of_streams) = (Vec::new(), HashSet::new());
    for vhost in rows(file, "vhosts") {
        let name = name(vhost, "name");
        for place in ["/default_queue_type", "/metadata/default_queue_type"] {
            if let Some(kind) = vhost.pointer_mut(place).filter(|kind| **kind == STREAM) {
                *kind = UNSET.into();
                if of_streams.insert(name.clone()) {
                    let why = "its default queue type is not taken over: there are no streams here";
                    dropped.push((format!("vhost '{name}'"), why.to_owned()));
                }
            }
        }
    }
    for queue in rows(file, "queues")
        .iter_mut()
        .filter(|row| row.is_object())
    {
        let may_stream = queue["durable"] != false && queue["auto_delete"] != true;
        let is_stream = may_stream && of_streams.contains(&name(queue, "vhost"));
        let implied = match queue["type"].as_str() {
            Some(STREAM | "rabbit_stream_queue") => Some(STREAM),
            Some(MQTT) => Some(MQTT),
            Some(_) => None,
            None => is_stream.then_some(STREAM),
        };
        if queue["arguments"].is_null() && implied.is_some() {
            queue["arguments"] = Map::new().into();
        }
        if let Some(Json::Object(arguments)) = queue.get_mut("arguments") {
            arguments.retain(|key, value| key != QUEUE_TYPE || *value != UNSET);
            if let Some(kind) = implied {
                arguments.entry(QUEUE_TYPE).or_insert_with(|| kind.into());
            }
        }
    }
    for user in rows(file, "users") {
        if user["hashing_algorithm"] != MD5 || !user["password_hash"].is_string() {
            continue;
        }
        // A password that was set after the first import must outlive the second.
        let name = name(user, "name");
        let known = table.user(&name).filter(|u| !u.password_hash.is_empty());
        let (mut kept, then) = match known {
            Some(known) => (
                users::described(table, known),
                "it keeps the password that it has",
            ),
            None => (
                serde_json::json!({"password_hash": ""}),
                "it has no password until one is set",
            ),
        };
        for key in ["password_hash", "hashing_algorithm"] {
            user[key] = kept[key].take();
        }
        let why = format!("its MD5 hash is not taken over: {then}");
        dropped.push((format!("user '{name}'"), why));
    }
    dropped
}

/// Takes out of an import what is passed over, and names it.
pub(super) async fn pass_over(node: &Node, definitions: &mut Definitions) {
    let mut given = Given::default();
    // Users come before all that is taken out, so the places of their passwords stay right.
    let mut kept = Vec::with_capacity(definitions.all.len());
    let mut rest = std::mem::take(&mut definitions.all).into_iter().peekable();
    while rest.peek().is_some() {
        {
            let table = node.metadata().table().read();
            for definition in rest.by_ref().take(CHUNK) {
                match given.verdict(&table, &definition) {
                    Verdict::Stays => kept.push(definition),
                    Verdict::Own => {}
                    Verdict::Passed(why) => definitions.dropped.push((definition.to_string(), why)),
                }
            }
        }
        tokio::task::yield_now().await;
    }
    definitions.all = kept;
}

impl Given {
    fn verdict(&mut self, table: &Table, definition: &Definition) -> Verdict {
        let (vhost, name) = if let Definition::Vhost { name } = definition {
            self.vhosts.insert(name.clone());
            return Verdict::Stays;
        } else if let Definition::Exchange(new) = definition {
            (&new.vhost, &new.name)
        } else if let Definition::Queue(new) = definition {
            (&new.vhost, &new.name)
        } else if let Definition::Binding(new) = definition {
            return self.verdict_of_binding(table, new);
        } else {
            return Verdict::Stays;
        };
        if !self.has_vhost(table, vhost) {
            return Verdict::Stays;
        }
        if let Some(kind) = lacking(definition) {
            return Verdict::Passed(format!("not taken over: there are no {kind} here"));
        }
        let by_vhost = if let Definition::Queue(_) = definition {
            &mut self.queues
        } else {
            if name.is_empty() || name.starts_with(OWN) {
                return Verdict::Own;
            }
            &mut self.exchanges
        };
        if let Some(why) = table.differs(definition) {
            return Verdict::Passed(format!("stays as it is: {}", why.text));
        }
        let names = by_vhost.entry(vhost.clone()).or_default();
        names.insert(name.clone());
        Verdict::Stays
    }

    fn verdict_of_binding(&self, table: &Table, new: &Binding) -> Verdict {
        let (vhost, source) = (&new.vhost, &new.source);
        if !self.has_vhost(table, vhost) {
            return Verdict::Stays;
        }
        let is_given = |by_vhost: &HashMap<String, HashSet<String>>, name: &String| {
            by_vhost
                .get(vhost)
                .is_some_and(|names| names.contains(name))
        };
        let has_exchange = |name: &String| {
            is_predeclared(name)
                || is_given(&self.exchanges, name)
                || table.exchange(vhost, name).is_some()
        };
        let has_destination = match &new.destination {
            Destination::Exchange(name) => has_exchange(name),
            Destination::Queue(name) if source.is_empty() && name.as_bytes() == new.key => {
                return Verdict::Own;
            }
            Destination::Queue(name) => {
                let known = table.queue(vhost, name);
                is_given(&self.queues, name) || known.is_some_and(|queue| queue.exclusive.is_none())
            }
        };
        if source.is_empty() {
            return Verdict::Passed(
                "not taken over: the default exchange takes no bindings".into(),
            );
        }
        if has_exchange(source) && has_destination {
            return Verdict::Stays;
        }
        Verdict::Passed("not taken over: an end of it is missing, or a connection's own".into())
    }

    fn has_vhost(&self, table: &Table, name: &str) -> bool {
        self.vhosts.contains(name) || table.vhost_exists(name)
    }
}

/// The kind of object that a definition is of, if RabbitMQ has it and Warren does not.
fn lacking(definition: &Definition) -> Option<String> {
    if let Definition::Exchange(DeclareExchange { kind, .. }) = definition {
        let lacks = kind.starts_with(OF_PLUGINS) && !EXCHANGE_TYPES.contains(&kind.as_str());
        return lacks.then(|| format!("exchanges of the type {kind}"));
    }
    let Definition::Queue(queue) = definition else {
        return None;
    };
    let arguments = FieldTable::parse(&queue.arguments).unwrap_or_default();
    let is = |kind: &str| matches!(arguments.get(QUEUE_TYPE), Some(Value::LongStr(given)) if given == kind.as_bytes());
    let kinds = [(STREAM, "streams"), (MQTT, "queues of MQTT")];
    let found = kinds.into_iter().find(|(kind, _)| is(kind));
    found.map(|(_, called)| called.to_owned())
}
