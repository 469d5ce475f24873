//! Finds the arguments of a queue, exchange, binding or consumer that have no effect, and says why.
//!
//! Like RabbitMQ, Warren stores unknown arguments. The doctor, import reports and the responses to
//! declarations use this module to make them visible. A new argument must be added to its lists,
//! unless it is a queue setting.

use std::sync::LazyLock;
use warren_amqp091::{Table as FieldTable, Value};
use warren_model::delivery_rate::DeliveryRate;
use warren_model::mqtt::queues::{ENDS_WITH_MEMBERS_ARGUMENT, EXPIRY_REQUESTED_ARGUMENT};
use warren_model::{FeatureLevel, QueueSettings};
use warren_routing::{
    ARGUMENT_ALIASES, DELAYED, DELAYED_ALIAS, DELAYED_TYPE, FEDERATION_UPSTREAM, GroupByError,
    QUEUE_VERSION, STREAM, group_by_argument, setting_arguments,
};

const DEDUPLICATION: &str = "x-message-deduplication";
const FILTER_SIZE: &str = "x-stream-filter-size-bytes";
/// Marks the objects of federation links.
const PURPOSE: &str = "x-internal-purpose";
const STREAM_ARGUMENTS: [&str; 7] = [
    "x-queue-type",
    "x-max-length-bytes",
    "x-max-age",
    "x-stream-max-segment-size-bytes",
    "x-initial-cluster-size",
    "x-queue-leader-locator",
    PURPOSE,
];
/// The arguments of all queue types.
static QUEUE_ARGUMENTS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let others = [
        "x-quorum-initial-group-size",
        "x-queue-master-locator",
        "x-queue-version",
        "x-deduplication-header",
        FILTER_SIZE,
        ENDS_WITH_MEMBERS_ARGUMENT,
        EXPIRY_REQUESTED_ARGUMENT,
    ];
    let others = others
        .into_iter()
        .chain(STREAM_ARGUMENTS)
        .map(str::to_owned);
    setting_arguments().chain(others).collect()
});
/// The arguments of exchanges, each with the only type that reads it.
const EXCHANGE_ARGUMENTS: [(&str, Option<&str>); 15] = [
    ("alternate-exchange", None),
    ("x-alternate-exchange", None),
    ("x-super-stream", None),
    (PURPOSE, None),
    (DELAYED_ALIAS, None),
    (DELAYED_TYPE, Some(DELAYED)),
    ("hash-header", Some("x-consistent-hash")),
    ("hash-property", Some("x-consistent-hash")),
    ("x-hash-on", Some("x-consistent-hash")),
    ("x-recent-history-length", Some("x-recent-history")),
    ("x-cache-size", Some("x-lvc")),
    ("x-max-hops", Some(FEDERATION_UPSTREAM)),
    ("x-downstream-name", Some(FEDERATION_UPSTREAM)),
    ("x-downstream-id", Some(FEDERATION_UPSTREAM)),
    ("x-downstream-vhost", Some(FEDERATION_UPSTREAM)),
];
const BINDING_ARGUMENTS: [&str; 3] = ["x-match", "x-stream-partition-order", "x-bound-from"];
const CONSUMER_ARGUMENTS: [&str; 6] = [
    "x-priority",
    "x-consumer-timeout",
    "x-cancel-on-ha-failover",
    "x-stream-offset",
    "x-stream-filter",
    "x-stream-match-unfiltered",
];

/// The kinds of objects that have arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectKind {
    Queue,
    Exchange,
    Binding,
    Consumer,
}

/// An argument that has no effect.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IgnoredArgument {
    pub(crate) kind: ObjectKind,
    pub(crate) name: String,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Unknown,
    /// Only exchanges of this type read the argument.
    NeedsType(&'static str),
    /// The argument only modifies this other one.
    Needs(&'static str),
    /// The object was stored with an alias, but not with the same value for this argument.
    Untranslated(&'static str),
    /// The cluster's feature level is too low.
    Upgrade,
    /// A sentence that explains it.
    Other(&'static str),
}

const NOT_FOR_STREAMS: Cause = Cause::Other("Streams do not support it.");

/// Examines a queue. Without `settings`, assumes that policies supply whatever an argument needs.
pub(crate) fn of_queue(
    raw: &[u8],
    settings: Option<&QueueSettings>,
    level: FeatureLevel,
) -> Vec<IgnoredArgument> {
    let arguments = FieldTable::parse(raw).unwrap_or_default();
    let is_stream = text(arguments, "x-queue-type") == Some(STREAM.as_bytes());
    let lacks_deduplication = settings.is_some_and(|all| all.deduplication.is_none());
    let lacks_rate = settings.is_some_and(|all| all.delivery_rate.is_none());
    let lacks_retries = settings.is_some_and(|all| all.retry.is_none());
    let lacks_dead_letters = settings.is_some_and(|all| all.dead_letters.is_none());
    let lacks_limit = settings.is_some_and(|all| all.length_max.or(all.bytes_max).is_none());
    let unsupported = Some(Cause::Other("Its value is not supported."));
    collect(ObjectKind::Queue, arguments, |name, value| match name {
        // Without the prefix it is application metadata, unless only the prefix is missing.
        _ if !name.starts_with("x-") => {
            let mut known = QUEUE_ARGUMENTS.iter();
            known
                .any(|known| known.strip_prefix("x-") == Some(name))
                .then_some(Cause::Unknown)
        }
        _ if !QUEUE_ARGUMENTS.iter().any(|known| known == name) => Some(Cause::Unknown),
        FILTER_SIZE => Some(Cause::Other("Filters are exact, so it is not needed.")),
        _ if is_stream && !STREAM_ARGUMENTS.contains(&name) => Some(NOT_FOR_STREAMS),
        "x-queue-version" if value.as_integer() != Some(QUEUE_VERSION.into()) => unsupported,
        "x-group-by" => match group_by_argument(arguments).err()? {
            GroupByError::Value => unsupported,
            GroupByError::Stream => Some(NOT_FOR_STREAMS),
            GroupByError::Priorities => {
                Some(Cause::Other("It cannot be combined with 'x-max-priority'."))
            }
        },
        DeliveryRate::ARGUMENT if DeliveryRate::from_value(&value).is_none() => unsupported,
        DeliveryRate::BURST_ARGUMENT if DeliveryRate::burst_from_value(&value).is_none() => {
            unsupported
        }
        DeliveryRate::ARGUMENT | DeliveryRate::BURST_ARGUMENT
            if level < FeatureLevel::DELIVERY_RATE =>
        {
            Some(Cause::Upgrade)
        }
        DeliveryRate::BURST_ARGUMENT if lacks_rate => Some(Cause::Needs(DeliveryRate::ARGUMENT)),
        DEDUPLICATION if !matches!(value, Value::Bool(_)) => unsupported,
        "x-cache-size" | "x-cache-ttl" if value.as_integer().is_none_or(|n| n <= 0) => unsupported,
        "x-deduplicate-by" if !matches!(value, Value::LongStr([_, ..])) => unsupported,
        "x-cache-size" | "x-cache-ttl" | "x-deduplicate-by" | "x-deduplication-header"
            if lacks_deduplication =>
        {
            Some(Cause::Needs(DEDUPLICATION))
        }
        "x-delayed-retry-min" | "x-delayed-retry-max" | "x-delayed-retry-multiplier"
            if lacks_retries =>
        {
            Some(Cause::Needs("x-delayed-retry-type"))
        }
        "x-dead-letter-strategy" if lacks_dead_letters => {
            Some(Cause::Needs("x-dead-letter-exchange"))
        }
        // RabbitMQ requires this argument for at-least-once dead-lettering, even without a limit.
        "x-overflow" if lacks_limit && settings.and_then(QueueSettings::strategy).is_none() => {
            Some(Cause::Other(
                "It needs 'x-max-length' or 'x-max-length-bytes'.",
            ))
        }
        _ => untranslated(arguments, name, value),
    })
}

/// Examines an exchange. RabbitMQ's own arguments have no prefix here, so the result includes
/// application metadata.
pub(crate) fn of_exchange(kind: &str, raw: &[u8]) -> Vec<IgnoredArgument> {
    let arguments = FieldTable::parse(raw).unwrap_or_default();
    collect(
        ObjectKind::Exchange,
        arguments,
        |name, value| match EXCHANGE_ARGUMENTS.iter().find(|(known, _)| *known == name) {
            None => Some(Cause::Unknown),
            Some((_, Some(needed))) if !routes_like(kind, arguments, needed) => {
                Some(Cause::NeedsType(needed))
            }
            Some((DELAYED_ALIAS, _)) if value != Value::Bool(kind == DELAYED) => {
                Some(Cause::Other(
                    "The exchange's type decides: only 'x-delayed-message' delays messages.",
                ))
            }
            Some(_) => untranslated(arguments, name, value),
        },
    )
}

/// Examines a binding whose source has the given type and arguments.
pub(crate) fn of_binding(kind: &str, source_arguments: &[u8], raw: &[u8]) -> Vec<IgnoredArgument> {
    let [source, arguments] =
        [source_arguments, raw].map(|raw| FieldTable::parse(raw).unwrap_or_default());
    let matches_headers = routes_like(kind, source, "headers");
    let matches_x = text(arguments, "x-match").is_some_and(|mode| mode.ends_with(b"-with-x"));
    collect(ObjectKind::Binding, arguments, |name, _| match name {
        "x-match" if !matches_headers => Some(Cause::NeedsType("headers")),
        _ if !name.starts_with("x-") || BINDING_ARGUMENTS.contains(&name) => None,
        _ if matches_headers => (!matches_x).then_some(Cause::Other(
            "Headers with this prefix count only if 'x-match' is 'all-with-x' or 'any-with-x'.",
        )),
        _ => Some(Cause::Unknown),
    })
}

/// Examines a consumer of a queue of the given type.
pub(crate) fn of_consumer(kind: &str, raw: &[u8]) -> Vec<IgnoredArgument> {
    let arguments = FieldTable::parse(raw).unwrap_or_default();
    collect(ObjectKind::Consumer, arguments, |name, _| {
        if kind == STREAM && name == "x-consumer-timeout" {
            return Some(NOT_FOR_STREAMS);
        }
        (name.starts_with("x-") && !CONSUMER_ARGUMENTS.contains(&name)).then_some(Cause::Unknown)
    })
}

impl IgnoredArgument {
    /// Whether the argument is correct, and takes effect when the cluster's upgrade ends.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        self.cause == Cause::Upgrade
    }

    /// Returns sentences that say why the argument has no effect, or `None` if it seems to be
    /// application metadata. This is slower than finding the argument.
    pub(crate) fn explain(&self) -> Option<String> {
        let suggestion = self
            .kind
            .nearest(&self.name)
            .filter(|nearest| *nearest != self.name);
        let suggestion = suggestion.map(|nearest| format!("Did you mean '{nearest}'?"));
        Some(match self.cause {
            Cause::Unknown => {
                let mut kinds = ObjectKind::ALL.into_iter();
                match kinds.find(|kind| kind.arguments().contains(&self.name.as_str())) {
                    Some(kind) => format!("It applies only to {}s.", kind.noun()),
                    None if suggestion.is_some() || !self.name.starts_with("x-") => suggestion?,
                    None => "Warren has no such argument.".to_owned(),
                }
            }
            Cause::NeedsType(kind) => format!("It needs an exchange of type '{kind}'."),
            Cause::Needs(other) => format!("It needs '{other}'."),
            Cause::Untranslated(native) => format!("Use '{native}' instead."),
            Cause::Upgrade => "It takes effect once all nodes run this release.".to_owned(),
            Cause::Other(sentence) => suggestion.unwrap_or_else(|| sentence.to_owned()),
        })
    }
}

impl ObjectKind {
    const ALL: [Self; 4] = [Self::Queue, Self::Exchange, Self::Binding, Self::Consumer];

    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Exchange => "exchange",
            Self::Binding => "binding",
            Self::Consumer => "consumer",
        }
    }

    /// Returns the argument of which `name` is most likely a misspelling.
    fn nearest(self, name: &str) -> Option<&'static str> {
        let name = name.to_ascii_lowercase().replace('_', "-");
        let name = name.trim_start_matches("x-");
        let edits_max = (name.len() / 4).clamp(1, 3);
        let with_edits = |known: &'static str| {
            let bare = known.trim_start_matches("x-");
            let edits = (bare.len().abs_diff(name.len()) <= edits_max)
                .then(|| strsim::osa_distance(name, bare))?;
            (edits <= edits_max).then_some((edits, known))
        };
        let nearest = self.arguments().into_iter().filter_map(with_edits).min();
        nearest.map(|(_, known)| known)
    }

    fn arguments(self) -> Vec<&'static str> {
        match self {
            Self::Queue => QUEUE_ARGUMENTS.iter().map(String::as_str).collect(),
            Self::Exchange => EXCHANGE_ARGUMENTS.map(|(name, _)| name).into(),
            Self::Binding => BINDING_ARGUMENTS.into(),
            Self::Consumer => CONSUMER_ARGUMENTS.into(),
        }
    }
}

fn collect<'a>(
    kind: ObjectKind,
    arguments: FieldTable<'a>,
    cause_of: impl Fn(&str, Value<'a>) -> Option<Cause>,
) -> Vec<IgnoredArgument> {
    // Only the first of several entries with one name counts.
    let mut seen = std::collections::BTreeSet::new();
    let distinct = arguments
        .iter()
        .filter(|(name, _)| seen.insert(name.as_bytes()));
    let ignored = distinct.filter_map(|(name, value)| {
        let name = String::from_utf8_lossy(name.as_bytes());
        let cause = cause_of(&name, value)?;
        Some(IgnoredArgument {
            kind,
            name: name.into_owned(),
            cause,
        })
    });
    ignored.collect()
}

fn untranslated<'a>(arguments: FieldTable<'a>, name: &str, value: Value<'a>) -> Option<Cause> {
    let native = ARGUMENT_ALIASES
        .iter()
        .find(|known| known.alias == name)?
        .native;
    (arguments.get(native) != Some(value)).then_some(Cause::Untranslated(native))
}

/// Returns whether an exchange has the type `wanted`, or wraps it to delay messages.
fn routes_like(kind: &str, arguments: FieldTable<'_>, wanted: &str) -> bool {
    kind == wanted || kind == DELAYED && text(arguments, DELAYED_TYPE) == Some(wanted.as_bytes())
}

fn text<'a>(arguments: FieldTable<'a>, name: &str) -> Option<&'a [u8]> {
    let Value::LongStr(text) = arguments.get(name)? else {
        return None;
    };
    Some(text)
}
