//! The exchange types and their common trait. To add a type, add a module here and a line to
//! `exchange_types!`.
//!
//! Declaring an exchange builds its [`Matcher`] from the arguments. Bind, unbind and `restore`
//! update the matcher, and routing queries it.
//!
//! Invariant: a matcher's result depends only on its set of bindings, never on the order in which
//! they were added. For the random types, that holds for the distribution of their results.

mod consistent_hash;
pub(crate) mod delayed;
mod direct;
mod fanout;
pub(crate) mod federation_upstream;
mod headers;
mod last_value;
mod levels;
mod local_random;
mod modulus_hash;
mod random;
mod recent_history;
mod topic;

use crate::history::{History, Retention};
use crate::route::Publish;
use crate::route::origin::{Chooser, Locality};
use crate::table::bindings::{Bindings, DestinationSlot, ListHead};
use crate::table::hash::NumberSet;
use crate::table::names::Interner;
use crate::table::queue::Queue;
use crate::table::slab::Slab;
use smallvec::SmallVec;
use std::cell::OnceCell;
use std::sync::Arc;
use warren_amqp091::{Properties, Table, Value};
use warren_model::Refusal;

/// The table's in-memory definition of an exchange.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    /// The virtual host's slot.
    pub vhost: u32,
    pub name: Arc<str>,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    /// The raw argument table, as declared.
    pub arguments: Box<[u8]>,
    /// The `alternate-exchange` argument: the exchange that receives messages that match no
    /// binding.
    pub alternate: Option<Box<str>>,
    /// The alternate exchange set by policy, used if the argument is absent. Updated when policies
    /// change.
    pub policy_alternate: Option<Box<str>>,
    /// Bindings whose source is this exchange.
    pub outgoing: ListHead,
    /// Bindings whose destination is this exchange.
    pub incoming: ListHead,
    pub matcher: Matcher,
    /// Set if the exchange remembers messages for later bindings.
    pub history: Option<Box<History>>,
}

/// The parts of the table that a matcher may modify when a binding is added or removed.
pub(crate) struct MatcherStore<'a> {
    pub bindings: &'a mut Bindings,
    pub names: &'a mut Interner,
}

/// A binding that is being added to a matcher. It is already in the slab.
pub(crate) struct NewBinding<'a> {
    pub number: u32,
    pub destination: DestinationSlot,
    pub destination_name: &'a Arc<str>,
    pub key: &'a [u8],
    pub arguments: Table<'a>,
}

/// The message and the parts of the table that a matcher may read while routing.
#[derive(Clone, Copy)]
pub(crate) struct MatchContext<'a, 'm> {
    pub bindings: &'a Bindings,
    pub names: &'a Interner,
    pub queues: &'a Slab<Queue>,
    pub locality: &'a Locality,
    /// The exchange's bindings.
    pub outgoing: ListHead,
    pub message: &'a Message<'m>,
}

/// The message's properties are malformed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadProperties;

/// The matching logic of one exchange type.
pub(crate) trait ExchangeType: Sized {
    /// Validates the exchange's arguments and builds an empty matcher. `exchange` describes the
    /// exchange in error texts.
    fn new(arguments: Table<'_>, exchange: &str) -> Result<Self, Refusal>;

    /// Checks a binding before it is recorded.
    fn check_binding(&self, _key: &[u8], _arguments: Table<'_>) -> Result<(), Refusal> {
        Ok(())
    }

    /// Adds a binding to the matcher's index, if it has one.
    fn add(&mut self, _store: &mut MatcherStore<'_>, _binding: &NewBinding<'_>) {}

    /// Removes a binding from the matcher. The binding is still in the slab.
    fn remove(&mut self, _store: &mut MatcherStore<'_>, _number: u32) {}

    /// Appends the number of every binding that [`Self::explain`] matches to `hits`, or of the chosen
    /// one. The order is arbitrary, and a binding may occur once for each routing key.
    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties>;

    /// Returns whether one binding matches the message, with a human-readable reason. May be slow.
    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties>;

    /// Whether routing depends on more than the routing keys.
    fn reads_message(&self) -> bool {
        false
    }

    /// Whether the exchange chooses at random among the bindings that [`Self::explain`] matches.
    fn is_random(&self) -> bool {
        false
    }

    /// Whether the exchange picks one destination, so that each binding affects whether the others match.
    fn picks_one(&self) -> bool {
        self.is_random()
    }

    /// The messages that the exchange remembers for later bindings, if any.
    fn retention(&self) -> Option<Retention> {
        None
    }
}

/// State that is kept across routing calls.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scratch {
    pub current: NumberSet,
    pub next: NumberSet,
    pub chooser: Chooser,
}

macro_rules! exchange_types {
    ($($variant:ident($type:ty) = $name:literal;)+) => {
        /// An exchange's index over its bindings, with one variant per exchange type.
        #[derive(Clone, Debug)]
        pub(crate) enum Matcher {
            $($variant($type),)+
        }

        impl Matcher {
            /// Builds a matcher, or returns `None` if `kind` is not a known exchange type.
            pub fn new(kind: &str, arguments: Table<'_>, exchange: &str) -> Option<Result<Self, Refusal>> {
                match kind {
                    $($name => Some(<$type>::new(arguments, exchange).map(Self::$variant)),)+
                    _ => None,
                }
            }

            /// Returns whether `kind` is a known exchange type.
            pub fn is_known(kind: &str) -> bool {
                matches!(kind, $($name)|+)
            }

            pub fn name(&self) -> &'static str {
                match self { $(Self::$variant(_) => $name,)+ }
            }

            pub fn check_binding(&self, key: &[u8], arguments: Table<'_>) -> Result<(), Refusal> {
                match self { $(Self::$variant(matcher) => matcher.check_binding(key, arguments),)+ }
            }

            pub fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
                match self { $(Self::$variant(matcher) => matcher.add(store, binding),)+ }
            }

            pub fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
                match self { $(Self::$variant(matcher) => matcher.remove(store, number),)+ }
            }

            #[inline]
            pub fn route(&self, lookup: &MatchContext<'_, '_>, scratch: &mut Scratch, hits: &mut Vec<u32>) -> Result<(), BadProperties> {
                match self { $(Self::$variant(matcher) => matcher.route(lookup, scratch, hits),)+ }
            }

            pub fn explain(&self, lookup: &MatchContext<'_, '_>, number: u32) -> Result<(bool, String), BadProperties> {
                match self { $(Self::$variant(matcher) => matcher.explain(lookup, number),)+ }
            }

            #[inline]
            pub fn reads_message(&self) -> bool {
                match self { $(Self::$variant(matcher) => matcher.reads_message(),)+ }
            }

            #[inline]
            pub fn is_random(&self) -> bool {
                match self { $(Self::$variant(matcher) => matcher.is_random(),)+ }
            }

            pub fn picks_one(&self) -> bool {
                match self { $(Self::$variant(matcher) => matcher.picks_one(),)+ }
            }

            pub fn retention(&self) -> Option<Retention> {
                match self { $(Self::$variant(matcher) => matcher.retention(),)+ }
            }
        }
    };
}

exchange_types! {
    Direct(direct::Direct) = "direct";
    Fanout(fanout::Fanout) = "fanout";
    Topic(topic::Topic) = "topic";
    FederationUpstream(federation_upstream::FederationUpstream) = "x-federation-upstream";
    Headers(headers::Headers) = "headers";
    ConsistentHash(consistent_hash::ConsistentHash) = "x-consistent-hash";
    Delayed(delayed::Delayed) = "x-delayed-message";
    Random(random::Random) = "x-random";
    LocalRandom(local_random::LocalRandom) = "x-local-random";
    ModulusHash(modulus_hash::ModulusHash) = "x-modulus-hash";
    RecentHistory(recent_history::RecentHistory) = "x-recent-history";
    LastValue(last_value::LastValue) = "x-lvc";
}

impl Matcher {
    /// Returns the type that selects the bindings, which a delayed-message exchange has as an argument.
    pub fn routing_type(&self) -> &'static str {
        if let Self::Delayed(delayed) = self {
            return delayed.0.name();
        }
        self.name()
    }
}

/// The name and type of each exchange that is created with a virtual host.
pub(crate) const PREDECLARED: [(&str, &str); 6] = [
    ("", "direct"),
    ("amq.direct", "direct"),
    ("amq.fanout", "fanout"),
    ("amq.headers", "headers"),
    ("amq.match", "headers"),
    ("amq.topic", "topic"),
];

/// Returns whether `exchange` is one of the exchanges created with every virtual host.
#[must_use]
pub fn is_predeclared(exchange: &str) -> bool {
    PREDECLARED.iter().any(|(name, _)| *name == exchange)
}

/// Returns whether an exchange of this type and with these arguments gives each message to only one
/// destination, so that a new binding takes messages from the others.
#[must_use]
pub fn picks_one_binding(kind: &str, arguments: &[u8]) -> bool {
    let matcher = Matcher::new(kind, Table::parse(arguments).unwrap_or_default(), "");
    matches!(matcher, Some(Ok(matcher)) if matcher.picks_one())
}

/// A message being routed. Its properties are parsed lazily, when an exchange first needs them.
pub(crate) struct Message<'a> {
    pub keys: &'a [&'a [u8]],
    /// See [`Publish::mqtt_topic`].
    mqtt_topic: Option<&'a [u8]>,
    raw: &'a [u8],
    parsed: OnceCell<Result<ParsedProperties<'a>, BadProperties>>,
}

/// A message's parsed properties and headers.
pub(crate) struct ParsedProperties<'a> {
    /// Sorted by key. Entries with equal keys keep their original order. `BCC` is omitted, because
    /// a binding that depends on it would reveal the blind copies to its consumer.
    headers: SmallVec<(&'a [u8], Value<'a>), 8>,
    pub properties: Properties<'a>,
    /// Those of the headers, once a headers exchange has needed them.
    fingerprints: OnceCell<Vec<u64>>,
}

impl<'a> Message<'a> {
    pub fn new(publish: &Publish<'a>) -> Self {
        Self {
            keys: publish.routing_keys,
            mqtt_topic: publish.mqtt_topic,
            raw: publish.properties,
            parsed: OnceCell::new(),
        }
    }

    pub fn first_key(&self) -> &'a [u8] {
        self.keys.first().copied().unwrap_or_default()
    }

    pub fn parsed(&self) -> Result<&ParsedProperties<'a>, BadProperties> {
        self.parsed
            .get_or_init(|| ParsedProperties::new(self.raw))
            .as_ref()
            .map_err(|bad| *bad)
    }
}

impl<'a> ParsedProperties<'a> {
    fn new(raw: &'a [u8]) -> Result<Self, BadProperties> {
        if raw.is_empty() {
            return Ok(Self {
                headers: SmallVec::new(),
                properties: Properties::default(),
                fingerprints: OnceCell::new(),
            });
        }
        let properties = Properties::parse(raw).map_err(|_| BadProperties)?;
        let mut headers: SmallVec<(&[u8], Value<'_>), 8> = properties
            .headers
            .iter()
            .flat_map(|table| table.iter())
            .map(|(key, value)| (key.as_bytes(), value))
            .filter(|(key, _)| *key != b"BCC")
            .collect();
        headers.sort_by_key(|(key, _)| *key);
        Ok(Self {
            headers,
            properties,
            fingerprints: OnceCell::new(),
        })
    }

    pub fn header(&self, key: &[u8]) -> Option<&Value<'a>> {
        let at = self.headers.partition_point(|(name, _)| *name < key);
        self.headers
            .get(at)
            .filter(|(name, _)| *name == key)
            .map(|(_, value)| value)
    }
}
