//! Translates the Erlang format of `advanced.config`, `rabbitmq.config` and the runtime's arguments
//! to the settings of `rabbitmq.conf`, so that one conversion serves all of them.

use crate::Error;
use crate::parse::Setting;
use crate::term::Term;

/// Terms below a longer key are not translated, because each of them would repeat the key.
const KEY_BYTES_MAX: usize = 512;

/// Erlang applications, each with the prefix of its keys in `rabbitmq.conf`.
const APPLICATIONS: [(&str, &str); 22] = [
    ("kernel", "erlang."),
    ("mnesia", "mnesia_"),
    ("osiris", "stream."),
    ("ra", "raft."),
    ("rabbit", ""),
    ("rabbitmq_amqp1_0", "amqp1_0."),
    ("rabbitmq_auth_backend_cache", "auth_cache."),
    ("rabbitmq_auth_backend_http", "auth_http."),
    ("rabbitmq_auth_backend_ldap", "auth_ldap."),
    ("rabbitmq_auth_backend_oauth2", "auth_oauth2."),
    ("rabbitmq_event_exchange", "event_exchange."),
    ("rabbitmq_federation", "federation."),
    ("rabbitmq_management", "management."),
    ("rabbitmq_mqtt", "mqtt."),
    ("rabbitmq_prometheus", "prometheus."),
    ("rabbitmq_shovel", "shovel."),
    ("rabbitmq_stomp", "stomp."),
    ("rabbitmq_stream", "stream."),
    ("rabbitmq_trust_store", "trust_store."),
    ("rabbitmq_web_dispatch", "http_dispatch."),
    ("rabbitmq_web_mqtt", "web_mqtt."),
    ("rabbitmq_web_stomp", "web_stomp."),
];

/// The keys that have another name in `rabbitmq.conf`.
const RENAMED: &[(&str, &str)] = &[
    ("auth_ldap.pool_size", "auth_ldap.connection_pool_size"),
    (
        "auth_ldap.resource_access_query",
        "auth_ldap.queries.resource_access",
    ),
    ("auth_ldap.tag_queries", "auth_ldap.queries.tags"),
    (
        "auth_ldap.topic_access_query",
        "auth_ldap.queries.topic_access",
    ),
    (
        "auth_ldap.vhost_access_query",
        "auth_ldap.queries.vhost_access",
    ),
    ("auth_oauth2.cacertfile", "auth_oauth2.https.cacertfile"),
    (
        "auth_oauth2.extra_scopes_source",
        "auth_oauth2.additional_scopes_key",
    ),
    ("auth_oauth2.key_config", "auth_oauth2"),
    ("cluster_nodes", NODES),
    ("definitions.local_path", "definitions.local.path"),
    ("management.ssl.ssl_opts", "management.ssl"),
    ("management.ssl_config", "management.ssl"),
    ("management.tcp_config", "management.tcp"),
    ("mqtt.ssl_listeners", "mqtt.listeners.ssl"),
    ("mqtt.tcp_listeners", "mqtt.listeners.tcp"),
    ("prometheus.ssl.ssl_opts", "prometheus.ssl"),
    ("prometheus.ssl_config", "prometheus.ssl"),
    ("prometheus.tcp_config", "prometheus.tcp"),
    ("ssl_listeners", "listeners.ssl"),
    ("stomp.default_user.login", "stomp.default_user"),
    ("stomp.default_user.passcode", "stomp.default_pass"),
    ("stomp.ssl_listeners", "stomp.listeners.ssl"),
    ("stomp.tcp_listeners", "stomp.listeners.tcp"),
    ("stream.ssl_listeners", "stream.listeners.ssl"),
    ("stream.tcp_listeners", "stream.listeners.tcp"),
    ("tcp_listeners", "listeners.tcp"),
    ("web_mqtt.ssl_config", "web_mqtt.ssl"),
    ("web_mqtt.tcp_config", "web_mqtt.tcp"),
    ("web_stomp.ssl_config", "web_stomp.ssl"),
    ("web_stomp.tcp_config", "web_stomp.tcp"),
];
const NODES: &str = "cluster_formation.classic_config.nodes";

/// Lines of `rabbitmq.conf`: what follows a common key, and the value.
type Lines = Vec<(String, String)>;

/// One value or list, which takes the place of all settings below its key.
#[derive(Debug)]
pub(crate) struct Parameter {
    /// The key and its location, without a value.
    pub(crate) name: Setting,
    /// `None` if `rabbitmq.conf` cannot express the term.
    pub(crate) settings: Option<Vec<Setting>>,
}

/// Returns the parameters in the `text` of the file `name`.
pub(crate) fn parse_file(name: &str, text: &str) -> Result<Vec<Parameter>, Error> {
    let term = Term::parse(text)
        .map_err(|error| Error::invalid(&format!("{name}:{}", error.line), error.problem))?;
    let invalid = || Error::invalid(name, "expected [{application, [{key, Value}]}].");
    let mut parameters = Vec::new();
    for section in term.list().ok_or_else(invalid)? {
        let section = section.pair().filter(|pair| pair.0.len() <= KEY_BYTES_MAX);
        let (application, entries) = section.ok_or_else(invalid)?;
        let start = prefix(application).map_or_else(|| format!("{application}."), str::to_owned);
        for entry in entries.list().ok_or_else(invalid)? {
            let (key, value) = entry.pair().ok_or_else(invalid)?;
            translate(&format!("{start}{key}"), value, name, &mut parameters);
        }
    }
    Ok(parameters)
}

pub(crate) fn prefix(application: &str) -> Option<&'static str> {
    APPLICATIONS
        .iter()
        .find(|row| row.0 == application)
        .map(|row| row.1)
}

/// Appends the parameters that `term` yields.
pub(crate) fn translate(key: &str, term: &Term, location: &str, parameters: &mut Vec<Parameter>) {
    let key = RENAMED
        .iter()
        .find(|row| row.0 == key)
        .map_or(key, |row| row.1);
    let lines = match (shape(key), term.list()) {
        _ if key.len() > KEY_BYTES_MAX => None,
        _ if is_unset(key, term) => return,
        // An empty list as `rabbitmq.conf` spells it, or in quotes that no shell has removed.
        (Some(shape), _) if matches!(term.text(), Some("none" | "[]")) => {
            shape(&Term::List(Vec::new()))
        }
        (Some(shape), _) => shape(term),
        (None, Some([])) => return,
        (None, Some(options)) if options.iter().any(|option| option.pair().is_some()) => {
            for option in options {
                let flag = Term::Text("true".into());
                let named = option.pair().or(option.text().map(|name| (name, &flag)));
                let (name, value) = named.unwrap_or(("_", &Term::Opaque));
                translate(
                    &format!("{key}{}", segment(name)),
                    value,
                    location,
                    parameters,
                );
            }
            return;
        }
        (None, Some(_)) => numbered(term, scalar),
        (None, None) => scalar(term),
    };
    let setting = |(suffix, value): (String, String)| Setting {
        key: format!("{key}{suffix}"),
        value,
        location: location.to_owned(),
    };
    parameters.push(Parameter {
        name: setting((String::new(), String::new())),
        settings: lines.map(|lines| lines.into_iter().map(setting).collect()),
    });
}

/// Whether the term is the atom with which RabbitMQ leaves this key unset.
fn is_unset(key: &str, term: &Term) -> bool {
    match term.text() {
        Some("none") => key.ends_with("load_definitions") || key.starts_with("auth_ldap."),
        Some("undefined") => !["consumer_timeout", "default_user", "default_pass"].contains(&key),
        _ => false,
    }
}

/// Returns the translation of a key whose term has a form of its own.
fn shape(key: &str) -> Option<fn(&Term) -> Option<Lines>> {
    let translation: fn(&Term) -> Option<Lines> = match key {
        "listeners.tcp"
        | "listeners.ssl"
        | "stream.listeners.tcp"
        | "stream.listeners.ssl"
        | "mqtt.listeners.tcp"
        | "mqtt.listeners.ssl"
        | "stomp.listeners.tcp"
        | "stomp.listeners.ssl" => |term| Some(or_line(numbered(term, listener)?, "", "none")),
        "loopback_users" => |term| Some(or_line(flags(term)?, "", "none")),
        "default_user_tags" => |term| Some(or_line(flags(term)?, ".administrator", "false")),
        "default_permissions" => |term| fields(term.list()?, &["configure", "write", "read"]),
        "auth_mechanisms" => |term| Some(or_line(numbered(term, scalar)?, "", "none")),
        "auth_backends" | "http_dispatch.auth_backends" => {
            |term| Some(or_line(numbered(term, backend)?, "", "none"))
        }
        "auth_cache.cached_backend" => backend,
        "auth_ldap.dn_lookup_bind" | "auth_ldap.other_bind" => {
            |term| scalar(term).or_else(|| fields(term.tuple()?, &["user_dn", "password"]))
        }
        "vm_memory_high_watermark" => |term| {
            let has_unit = term
                .text()
                .is_some_and(|text| text.ends_with(char::is_alphabetic));
            limit(term, if has_unit { "absolute" } else { "relative" })
        },
        "disk_free_limit" => |term| limit(term, "absolute"),
        NODES => |term| {
            numbered(
                term.tuple().and_then(<[Term]>::first).unwrap_or(term),
                scalar,
            )
        },
        "shovel.shovels" => |_| None,
        _ if key.starts_with("auth_oauth2.scope_aliases.") => {
            |term| scalar(term).or_else(|| Some(line("", &term.texts()?.join(" "))))
        }
        _ if key.rsplit('.').next() == Some("ip") => |term| Some(line("", &host(term)?)),
        _ => return None,
    };
    Some(translation)
}

fn scalar(term: &Term) -> Option<Lines> {
    match term.pair() {
        Some(("encrypted", _)) => Some(line("", "encrypted:")),
        Some(("pem_file", path)) => scalar(path),
        _ => Some(line("", term.text()?)),
    }
}

fn numbered(term: &Term, translation: fn(&Term) -> Option<Lines>) -> Option<Lines> {
    let mut lines = Lines::new();
    for (number, item) in (1..).zip(term.list()?) {
        let own = translation(item)?.into_iter();
        lines.extend(own.map(|(suffix, value)| (format!(".{number}{suffix}"), value)));
    }
    Some(lines)
}

fn flags(term: &Term) -> Option<Lines> {
    let names = term.texts()?.into_iter();
    Some(
        names
            .map(|name| (segment(name), "true".to_owned()))
            .collect(),
    )
}

fn fields(values: &[Term], names: &[&str]) -> Option<Lines> {
    if values.len() != names.len() {
        return None;
    }
    let pairs = names.iter().zip(values);
    pairs
        .map(|(name, value)| Some((segment(name), scalar(value)?.pop()?.1)))
        .collect()
}

fn backend(term: &Term) -> Option<Lines> {
    scalar(term).or_else(|| fields(term.tuple()?, &["authn", "authz"]))
}

fn limit(term: &Term, default_kind: &str) -> Option<Lines> {
    let (kind, value) = term.pair().unwrap_or((default_kind, term));
    Some(line(
        &segment(kind.trim_start_matches("mem_")),
        value.text()?,
    ))
}

fn listener(term: &Term) -> Option<Lines> {
    match term.tuple() {
        Some([address, port]) if address.text() == Some("auto") => scalar(port),
        Some([address, port, ..]) => {
            Some(line("", &format!("{}:{}", host(address)?, port.text()?)))
        }
        _ => Some(line("", term.text()?)),
    }
}

/// Returns a host name, or an address that is a string or a tuple of numbers.
fn host(term: &Term) -> Option<String> {
    let Some(parts) = term.tuple() else {
        return term.text().map(str::to_owned);
    };
    let numbers = parts.iter().map(|part| part.text()?.parse().ok());
    let numbers: Vec<u16> = numbers.collect::<Option<_>>()?;
    if let [a, b, c, d] = numbers[..] {
        return Some(format!("{a}.{b}.{c}.{d}"));
    }
    Some(std::net::Ipv6Addr::from(<[u16; 8]>::try_from(numbers).ok()?).to_string())
}

/// Returns `lines`, or the line that stands for an empty list.
fn or_line(lines: Lines, suffix: &str, value: &str) -> Lines {
    if lines.is_empty() {
        line(suffix, value)
    } else {
        lines
    }
}

fn line(suffix: &str, value: &str) -> Lines {
    vec![(suffix.to_owned(), value.to_owned())]
}

/// Returns `name` as the next part of a key.
fn segment(name: &str) -> String {
    format!(".{}", name.replace('.', "\\."))
}
