//! An import's definitions, read from JSON; invalid ones are named and passed over, so that all of
//! them can be told.
//!
//! An entry that has no equivalent here (whatever a list of another name holds) is not dropped in
//! silence: it is refused, unless the request says that it is to be ignored. RabbitMQ's notes on
//! itself among the global parameters are passed over, and told in the report.

use super::passed_over::pass_over_parts;
use super::refusals::Refusals;
use super::{arguments, pairs};
use crate::administrators::{has_tag, is_administrator};
use crate::error::Error;
use crate::extract::Body;
use crate::policies::{Kind, Origin};
use crate::queues::NewQueue;
use crate::{
    check_name, globals, limits, parameters, permissions, policies, topic_permissions, users,
    vhosts,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::{
    Binding, DeclareExchange, Destination, ParameterKey, Place, User, VhostDetails,
};
use warren_model::{Command, Definition, ShardId};
use warren_node::Node;

/// Lists that an import of one virtual host has no use for.
const CLUSTER_WIDE: [&str; 5] = [
    "topic_permissions",
    "users",
    "vhosts",
    "permissions",
    "global_parameters",
];
/// The other lists.
const OF_VHOSTS: [&str; 5] = ["exchanges", "queues", "bindings", "policies", "parameters"];
/// Lists of which RabbitMQ's exports of one virtual host say in each row which one it was.
const SAYS_ITS_VHOST: [&str; 2] = ["policies", "parameters"];
/// Global parameters with which RabbitMQ notes what a cluster is, and no other one. Its name is another matter: that is given, and moves with the definitions.
const ABOUT_THE_CLUSTER: [&str; 2] = ["internal_cluster_id", "cluster_tags"];

/// Definitions to be imported, in an order in which they can succeed.
#[derive(Debug, Default)]
pub(super) struct Definitions {
    /// Queues have no place yet.
    pub(super) all: Vec<Definition>,
    /// Passwords that users are to be given, by their place among all.
    pub(super) passwords: Vec<(usize, String)>,
    /// Objects of which something cannot be kept, each with a note for the report.
    pub(super) dropped: Vec<(String, String)>,
}

struct Reader<'a> {
    lists: serde_json::Map<String, Value>,
    /// The virtual host that all belongs to, if the path says so.
    vhost: Option<&'a str>,
    /// The kinds of entry that have no equivalent, with their counts.
    left_out: BTreeMap<String, usize>,
    refusals: Refusals,
}

/// Reads definitions, and notes what cannot be read; of `ignored` lists nothing is looked at.
pub(super) fn definitions(
    node: &Arc<Node>,
    body: Body,
    vhost: Option<&str>,
    ignored: &[&str],
) -> (Definitions, Refusals) {
    let mut reader = Reader {
        lists: body.0,
        vhost,
        left_out: BTreeMap::new(),
        refusals: Refusals::default(),
    };
    reader.check_has_lists();
    pairs::restore_objects(&mut reader.lists);
    for name in ignored {
        reader.lists.remove(*name);
    }
    if vhost.is_some() {
        for name in CLUSTER_WIDE {
            reader.note(name);
        }
    }
    let mut definitions = Definitions {
        dropped: pass_over_parts(&node.metadata().table().read(), &mut reader.lists),
        ..Definitions::default()
    };
    // Last, so that they do not stand in the way of what is imported.
    let mut limits = definitions.add_vhosts(&mut reader);
    limits.extend(definitions.add_users(&mut reader, node));
    let all = &mut definitions.all;
    reader.add(all, "permissions", |body| {
        let (user, vhost) = (
            body.text("user")?.to_owned(),
            body.text("vhost")?.to_owned(),
        );
        permissions::read(user, vhost, body).map(Definition::Permission)
    });
    reader.add(all, "topic_permissions", |body| {
        topic_permissions::read(named(body, "user")?, named(body, "vhost")?, body)
            .map(Definition::TopicPermission)
    });
    reader.add(all, "exchanges", |body| {
        exchange(body).map(Definition::Exchange)
    });
    reader.add(all, "queues", |body| {
        // Its place is chosen when it is declared.
        let declare = queue(body)?.at(Place::Shard(ShardId(0)), node.own_session());
        Ok(Definition::Queue(declare))
    });
    reader.add(all, "bindings", |body| {
        binding(node, body).map(Definition::Binding)
    });
    for (name, value) in reader.list("global_parameters", globals::read) {
        let is_own = ABOUT_THE_CLUSTER.contains(&name.as_str());
        let global = Definition::GlobalParameter { name, value };
        if is_own {
            let dropped = (global.to_string(), "not taken over".to_owned());
            definitions.dropped.push(dropped);
        } else {
            all.push(global);
        }
    }
    reader.add(all, "policies", |body| {
        let (vhost, name) = (named(body, "vhost")?, name(body)?);
        policies::read(Kind::Policy, Origin::Export, vhost, name, body).map(Definition::Policy)
    });
    all.extend(defined(limits));
    let parameters = reader.list("parameters", |body| {
        let parameter = ParameterKey {
            vhost: named(body, "vhost")?,
            component: named(body, "component")?,
            name: name(body)?,
        };
        parameters::read(parameter, Origin::Export, body)
    });
    all.extend(defined(parameters.into_iter().flatten()));
    (definitions, reader.finish(ignored))
}

/// The definitions made by commands that each set something.
fn defined(commands: impl IntoIterator<Item = Command>) -> impl Iterator<Item = Definition> {
    let definitions = commands.into_iter().map(Definition::try_from);
    definitions.filter_map(Result::ok)
}

impl Definitions {
    /// Each user, and whether it will be an administrator who can log in.
    pub(super) fn users(&self) -> impl Iterator<Item = (&str, bool)> {
        let with_password = self.with_password();
        self.all.iter().enumerate().filter_map(move |(place, one)| {
            let Definition::User(user) = one else {
                return None;
            };
            let has_password = with_password.contains(&place);
            let after = is_administrator(user) || has_password && has_tag(user);
            Some((user.name.as_str(), after))
        })
    }

    /// Which of all are users that are given a password. It is hashed only once nothing speaks
    /// against the import.
    pub(super) fn with_password(&self) -> BTreeSet<usize> {
        let given = self.passwords.iter();
        let given = given.filter(|(_, password)| !password.is_empty());
        given.map(|(place, _)| *place).collect()
    }

    /// Returns what sets the limits that the rows name.
    fn add_vhosts(&mut self, reader: &mut Reader<'_>) -> Vec<Command> {
        let vhosts = reader.list("vhosts", |body| {
            let name = name(body)?;
            let limits = limits::read_vhost(&name, body.0.get("limits").unwrap_or(&Value::Null))?;
            let said = said_of_vhost(&name, body)?;
            Ok((Definition::Vhost { name }, said, limits))
        });
        let mut all = Vec::new();
        for (vhost, said, limits) in vhosts {
            self.all.push(vhost);
            self.all.extend(said);
            all.extend(limits);
        }
        all
    }

    /// Returns what sets the limits that the rows name.
    fn add_users(&mut self, reader: &mut Reader<'_>, node: &Arc<Node>) -> Vec<Command> {
        let users = reader.list("users", |body| {
            let (user, password) = user(node, body)?;
            let given = body.0.get("limits").unwrap_or(&Value::Null);
            let limits = limits::read_user(&user.name, given)?;
            Ok((user, password, limits))
        });
        let mut all = Vec::new();
        for (user, password, limits) in users {
            let place = self.all.len();
            self.passwords
                .extend(password.map(|secret| (place, secret)));
            self.all.push(Definition::User(user));
            all.extend(limits);
        }
        all
    }
}

impl Reader<'_> {
    /// Refuses a file that is something else, such as a saved error. `{}` is taken, as RabbitMQ
    /// takes it: templates begin so.
    fn check_has_lists(&mut self) {
        let mut known = CLUSTER_WIDE.iter().chain(&OF_VHOSTS);
        if !self.lists.is_empty() && !known.any(|list| self.lists.contains_key(*list)) {
            let found: Vec<&str> = self.lists.keys().take(5).map(String::as_str).collect();
            let reason = format!(
                "these are no definitions: there is no list such as queues or users, but {}",
                found.join(", ")
            );
            self.refusals.add(reason, None);
        }
    }

    /// Adds what each item of a list defines.
    fn add(
        &mut self,
        to: &mut Vec<Definition>,
        list: &str,
        read: impl Fn(&Body) -> Result<Definition, Error>,
    ) {
        to.extend(self.list(list, read));
    }

    /// Reads each item of a list, which may be left out.
    fn list<T>(&mut self, list: &str, read: impl Fn(&Body) -> Result<T, Error>) -> Vec<T> {
        let items = match self.lists.remove(list) {
            None | Some(Value::Null) => return Vec::new(),
            Some(Value::Array(items)) => items,
            Some(other) => {
                let reason = format!("{list} must be a list, not {other}");
                self.refusals.add(reason, None);
                return Vec::new();
            }
        };
        let mut all = Vec::with_capacity(items.len());
        for (position, item) in items.into_iter().enumerate() {
            let place = format!("{list}[{position}]");
            let Value::Object(fields) = item else {
                let reason = format!("{place}: must be an object, not {item}");
                self.refusals.add(reason, None);
                continue;
            };
            let mut body = Body(fields);
            match self
                .put_in_vhost(list, &mut body)
                .and_then(|()| read(&body))
            {
                Ok(one) => all.push(one),
                Err(error) => {
                    let error = error.within(&format!("{place}{}", names(list, &body)));
                    let object = called(list, &body);
                    self.refusals.add(error.into_reason(), object);
                }
            }
        }
        all
    }

    /// Puts an item into the virtual host that all belongs to, if there is one.
    fn put_in_vhost(&self, list: &str, item: &mut Body) -> Result<(), Error> {
        if let Some(vhost) = self.vhost {
            let fields = &mut item.0;
            match fields.get("vhost") {
                Some(other) if other != vhost && !SAYS_ITS_VHOST.contains(&list) => {
                    return Err(Error::bad_request(format!(
                        "belongs to vhost {other}, not to '{vhost}'"
                    )));
                }
                Some(_) | None => fields.insert("vhost".into(), vhost.into()),
            };
        }
        Ok(())
    }

    /// Notes a list that has no equivalent, and takes it away.
    fn note(&mut self, name: &str) {
        if let Some(Value::Array(items)) = self.lists.remove(name)
            && !items.is_empty()
        {
            self.left_out.insert(name.to_owned(), items.len());
        }
    }

    /// Refuses what was left out, too, but for what may be.
    fn finish(mut self, ignored: &[&str]) -> Refusals {
        let names: Vec<String> = self.lists.keys().cloned().collect();
        for name in names {
            self.note(&name);
        }
        self.left_out
            .retain(|name, _| !ignored.contains(&name.as_str()));
        if self.left_out.is_empty() {
            return self.refusals;
        }
        let list = |of: &dyn Fn((&String, &usize)) -> String, between: &str| {
            let texts: Vec<String> = self.left_out.iter().map(of).collect();
            texts.join(between)
        };
        let reason = format!(
            "there is no equivalent here of: {}; to import the rest, add ?ignore={}",
            list(&|(name, count)| format!("{name} ({count})"), ", "),
            list(&|(name, _)| name.clone(), ","),
        );
        self.refusals.add(reason, None);
        self.refusals
    }
}

/// The names of a row's object, for finding it in a large file: ` (queue 'orders', vhost 'shop')`.
/// Nothing if it does not say.
fn names(list: &str, row: &Body) -> String {
    let own = match list {
        "vhosts" => "vhost",
        "users" => "user",
        "exchanges" => "exchange",
        "queues" => "queue",
        "policies" => "policy",
        _ => "name",
    };
    let keys = [
        ("name", own),
        ("user", "user"),
        ("source", "source"),
        ("destination", "destination"),
        ("vhost", "vhost"),
    ];
    let given = keys.iter().filter_map(|(key, called)| {
        let name = row.0.get(*key)?.as_str()?;
        Some(format!("{called} '{name}'"))
    });
    let given: Vec<String> = given.collect();
    if given.is_empty() {
        return String::new();
    }
    format!(" ({})", given.join(", "))
}

/// How definitions call what a row describes, if others may need it.
fn called(list: &str, row: &Body) -> Option<String> {
    let text = |key| row.0.get(key).and_then(Value::as_str);
    let (name, vhost) = (text("name")?, text("vhost"));
    match list {
        "vhosts" => Some(format!("vhost '{name}'")),
        "users" => Some(format!("user '{name}'")),
        "exchanges" => Some(format!("exchange '{name}' in vhost '{}'", vhost?)),
        "queues" => Some(format!("queue '{name}' in vhost '{}'", vhost?)),
        _ => None,
    }
}

fn name(body: &Body) -> Result<String, Error> {
    named(body, "name")
}

fn named(body: &Body, key: &str) -> Result<String, Error> {
    let name = body.text(key)?;
    check_name(key, name)?;
    Ok(name.to_owned())
}

/// A virtual host's details in a row. RabbitMQ puts them beside the name, under `metadata`, or
/// both.
fn said_of_vhost(vhost: &str, body: &Body) -> Result<Vec<Definition>, Error> {
    let mut said = body.0.clone();
    if let Some(Value::Object(metadata)) = body.0.get("metadata") {
        for (key, value) in metadata {
            said.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
    let said = Body(said);
    let details = vhosts::details(&said, VhostDetails::default())?;
    let details = details.map(|details| Definition::VhostDetails {
        vhost: vhost.to_owned(),
        details,
    });
    let protection = vhosts::wanted_protection(&said)?;
    let protection = protection.map(|wanted| vhosts::set_protection(vhost, wanted));
    Ok(details.into_iter().chain(defined(protection)).collect())
}

fn user(node: &Arc<Node>, body: &Body) -> Result<(User, Option<String>), Error> {
    users::read(node, name(body)?, body)
}

fn exchange(body: &Body) -> Result<DeclareExchange, Error> {
    Ok(DeclareExchange {
        vhost: named(body, "vhost")?,
        name: name(body)?,
        kind: body.text("type")?.to_owned(),
        durable: body.flag_or("durable", true)?,
        auto_delete: body.flag("auto_delete")?,
        internal: body.flag("internal")?,
        arguments: arguments(body)?,
    })
}

fn queue(body: &Body) -> Result<NewQueue, Error> {
    let name = name(body)?;
    Ok(NewQueue {
        vhost: named(body, "vhost")?,
        durable: body.flag_or("durable", true)?,
        auto_delete: body.flag("auto_delete")?,
        server_named: name.starts_with("amq.gen-"),
        arguments: arguments(body)?,
        name,
    })
}

fn binding(node: &Node, body: &Body) -> Result<Binding, Error> {
    let destination = named(body, "destination")?;
    let destination = match body.text("destination_type")? {
        "queue" => Destination::Queue(destination),
        "exchange" => Destination::Exchange(destination),
        other => {
            return Err(Error::bad_request(format!(
                "destination_type must be queue or exchange, not '{other}'"
            )));
        }
    };
    Ok(Binding {
        vhost: named(body, "vhost")?,
        source: named(body, "source")?,
        destination,
        key: named(body, "routing_key")?.into_bytes(),
        arguments: arguments(body)?,
        session: node.own_session(),
    })
}
