//! A session's subscriptions, and their form as the arguments of bindings.
//!
//! Cost: matching visits only the filters that share a prefix with the topic, wildcards included.

use crate::codec::Version;
use std::collections::BTreeMap;
use std::ops::Bound;
use warren_amqp091::{OwnedTable, OwnedValue, Table, Value};
use warren_model::mqtt::queues::{QueueKind, SHARE_PREFIX};
use warren_model::mqtt::{Qos, topic};

const OPTIONS_ARGUMENT: &str = "x-mqtt-subscription-opts";
/// Up to this number of filters, comparing each one is faster than the search, which allocates.
const SCANNED_FILTERS_MAX: usize = 8;
/// The number of ended subscriptions that a connection remembers.
const ENDED_MAX: usize = 32;

/// The options of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Options {
    pub(crate) qos: Qos,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) retain_handling: RetainHandling,
    pub(crate) id: Option<u32>,
}

/// When a SUBSCRIBE sends the retained messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum RetainHandling {
    #[default]
    Always = 0,
    IfNew = 1,
    Never = 2,
}

/// A subscription, and the binding of one of the session's queues that records it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Subscription {
    pub(crate) options: Options,
    pub(crate) queue: QueueKind,
    pub(crate) arguments: Vec<u8>,
    /// The position in the store of retained messages at which it began, or 0 if that is unknown.
    pub(crate) since: u64,
}

/// The combined options of the subscriptions that match a message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Matched {
    /// The highest QoS, or `None` if no subscription wants the message.
    pub(crate) qos: Option<Qos>,
    /// Whether a subscription matches, but declines the message because of No Local.
    pub(crate) is_declined: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) ids: Vec<u32>,
}

/// The subscriptions of a session by filter.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    by_filter: BTreeMap<Box<[u8]>, Subscription>,
    /// The number of subscriptions whose options affect more than the QoS of a delivery.
    with_options: usize,
    /// The [`Subscription::since`] of those that have ended, whose messages may still be queued.
    ended: BTreeMap<Box<[u8]>, u64>,
}

/// Returns the group and the filter of a shared subscription.
pub(crate) fn split_shared(filter: &str) -> Option<(&str, &str)> {
    filter.strip_prefix(SHARE_PREFIX)?.split_once('/')
}

/// Returns the arguments that a binding needs in order to match exactly the topics of `filter`.
pub(crate) fn filter_arguments(filter: &str) -> OwnedTable {
    let mut arguments = OwnedTable::new();
    if topic::is_ambiguous(filter.as_bytes()) {
        arguments.put(topic::FILTER_ARGUMENT, filter);
    }
    arguments
}

impl RetainHandling {
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        [Self::Always, Self::IfNew, Self::Never]
            .get(usize::from(number))
            .copied()
    }
}

impl Options {
    fn affect_deliveries(self) -> bool {
        self.no_local || self.retain_as_published || self.id.is_some()
    }
}

impl Subscription {
    /// Creates a subscription. Its arguments are RabbitMQ's, as far as those can express it.
    pub(crate) fn new(filter: &str, options: Options, version: Version) -> Self {
        let is_shared = filter.starts_with(SHARE_PREFIX);
        let queue = match options.qos {
            Qos::AtMostOnce if !is_shared => QueueKind::Qos0,
            Qos::AtMostOnce | Qos::AtLeastOnce | Qos::ExactlyOnce => QueueKind::Qos1,
        };
        let mut arguments = filter_arguments(filter);
        let is_plain = options.qos < Qos::ExactlyOnce && !options.affect_deliveries();
        if version == Version::V500 || is_shared || !is_plain {
            let mut table = OwnedTable::new();
            table
                .put("qos", options.qos as u8)
                .put("no-local", options.no_local)
                .put("retain-as-published", options.retain_as_published)
                .put("retain-handling", options.retain_handling as u8);
            if let Some(id) = options.id {
                table.put("id", id);
            }
            let key = OwnedValue::LongStr(topic::to_key(filter.as_bytes()).collect());
            arguments
                .put("x-binding-key", key)
                .put(OPTIONS_ARGUMENT, table);
        }
        Self {
            options,
            queue,
            arguments: arguments.to_bytes(),
            since: 0,
        }
    }

    /// Restores a subscription from its binding, which RabbitMQ or an operator may have created.
    pub(crate) fn from_binding(queue: QueueKind, arguments: Vec<u8>) -> Self {
        let table = match Table::parse(&arguments)
            .unwrap_or_default()
            .get(OPTIONS_ARGUMENT)
        {
            Some(Value::Table(table)) => table,
            _ => Table::default(),
        };
        let number = |name| u32::try_from(table.get(name)?.as_integer()?).ok();
        let small = |name| u8::try_from(number(name)?).ok();
        let flag = |name| table.get(name) == Some(Value::Bool(true));
        let options = Options {
            qos: match queue {
                QueueKind::Qos0 => Qos::AtMostOnce,
                QueueKind::Qos1 | QueueKind::Shared => small("qos")
                    .and_then(Qos::from_number)
                    .unwrap_or(Qos::AtLeastOnce),
            },
            no_local: flag("no-local"),
            retain_as_published: flag("retain-as-published"),
            retain_handling: small("retain-handling")
                .and_then(RetainHandling::from_number)
                .unwrap_or_default(),
            id: number("id").filter(|id| (1..1 << 28).contains(id)),
        };
        Self {
            options,
            queue,
            arguments,
            since: 0,
        }
    }
}

impl Matched {
    pub(crate) fn add(&mut self, options: Options) {
        self.qos = self.qos.max(Some(options.qos));
        self.retain_as_published |= options.retain_as_published;
        self.ids.extend(options.id);
    }

    /// Returns whether no subscription matches, not even one that declines the message.
    pub(crate) fn is_empty(&self) -> bool {
        self.qos.is_none() && !self.is_declined
    }
}

impl Subscriptions {
    pub(crate) fn get(&self, filter: &[u8]) -> Option<&Subscription> {
        self.by_filter.get(filter)
    }

    /// Returns the subscription that the new one replaces.
    pub(crate) fn insert(
        &mut self,
        filter: &[u8],
        subscription: Subscription,
    ) -> Option<Subscription> {
        let replaced = self.remove(filter);
        self.with_options += usize::from(subscription.options.affect_deliveries());
        self.by_filter.insert(filter.into(), subscription);
        replaced
    }

    pub(crate) fn remove(&mut self, filter: &[u8]) -> Option<Subscription> {
        let removed = self.by_filter.remove(filter)?;
        self.with_options -= usize::from(removed.options.affect_deliveries());
        Some(removed)
    }

    /// Removes a subscription, but still counts it in [`Self::matching_since`].
    pub(crate) fn end(&mut self, filter: &[u8]) {
        if let Some(removed) = self.remove(filter)
            && self.ended.len() < ENDED_MAX
        {
            self.ended.entry(filter.into()).or_insert(removed.since);
        }
    }

    /// Sets [`Subscription::since`], unless an earlier publish may be owed to a forgotten subscription.
    pub(crate) fn begin_at(&mut self, filter: &[u8], position: u64) {
        if let Some(subscription) = self.by_filter.get_mut(filter)
            && self.ended.len() < ENDED_MAX
        {
            subscription.since = position;
        }
    }

    /// Forgets when the subscriptions began, so that no publish counts as earlier.
    pub(crate) fn forget_beginnings(&mut self) {
        self.by_filter
            .values_mut()
            .for_each(|found| found.since = 0);
        self.ended.values_mut().for_each(|since| *since = 0);
    }

    /// Returns the earliest [`Subscription::since`] of those that match a topic, ended ones included.
    pub(crate) fn matching_since(&self, topic: &[u8]) -> Option<u64> {
        let ended = self.ended.iter();
        let ended = ended.filter(|(filter, _)| topic::matches(filter, topic));
        let mut earliest = ended.map(|(_, since)| *since).min();
        self.for_each_matching(topic, |found| {
            earliest = Some(found.since.min(earliest.unwrap_or(u64::MAX)));
        });
        earliest
    }

    /// Returns whether any subscription has No Local, Retain As Published or an identifier.
    #[inline]
    pub(crate) fn have_options(&self) -> bool {
        self.with_options > 0
    }

    /// Returns the filters of one queue's subscriptions.
    pub(crate) fn filters_of(&self, queue: QueueKind) -> impl Iterator<Item = &[u8]> {
        let all = self.by_filter.iter();
        all.filter(move |(_, found)| found.queue == queue)
            .map(|(filter, _)| &**filter)
    }

    /// Returns the filters of the shared subscriptions.
    pub(crate) fn shared_filters(&self) -> impl Iterator<Item = &str> {
        self.with_prefix(SHARE_PREFIX.as_bytes())
            .filter_map(|filter| str::from_utf8(filter).ok())
            .filter(|filter| split_shared(filter).is_some())
    }

    /// Combines the subscriptions for which `queue` gets a message. `is_own` is whether this client has
    /// published it.
    ///
    /// A message that matches in both queues is routed only to the QoS 1 queue, so that copy has the
    /// options of the subscriptions at QoS 0 too.
    pub(crate) fn matching(&self, queue: QueueKind, topic: &[u8], is_own: bool) -> Matched {
        let (mut matched, mut is_in_queue) = (Matched::default(), false);
        self.for_each_matching(topic, |found| {
            is_in_queue |= found.queue == queue;
            match found.options {
                _ if found.queue > queue => {}
                options if options.no_local && is_own => matched.is_declined = true,
                options => matched.add(options),
            }
        });
        if is_in_queue {
            matched
        } else {
            Matched::default()
        }
    }

    fn for_each_matching(&self, topic: &[u8], mut each: impl FnMut(&Subscription)) {
        if self.by_filter.len() <= SCANNED_FILTERS_MAX {
            let all = self.by_filter.iter();
            return all
                .filter(|(filter, _)| topic::matches(filter, topic))
                .for_each(|(_, found)| each(found));
        }
        let mut add = |filter: &[u8]| self.get(filter).into_iter().for_each(&mut each);
        // Each prefix matches the levels so far, and ends with a separator unless it is empty.
        let mut prefixes = vec![Vec::new()];
        for (index, level) in topic.split(|byte| *byte == b'/').enumerate() {
            let allows_wildcards = index > 0 || !level.starts_with(b"$");
            for prefix in std::mem::take(&mut prefixes) {
                let wildcard = allows_wildcards.then_some(&b"+"[..]);
                if allows_wildcards {
                    add(&[&prefix[..], b"#"].concat());
                }
                for word in wildcard.into_iter().chain([level]) {
                    let mut longer = [&prefix[..], word].concat();
                    if self.with_prefix(&longer).next().is_some() {
                        longer.push(b'/');
                        prefixes.push(longer);
                    }
                }
            }
        }
        for prefix in prefixes {
            add(&prefix[..prefix.len() - 1]);
            add(&[&prefix[..], b"#"].concat());
        }
    }

    fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let from = self
            .by_filter
            .range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(filter, _)| &**filter)
            .take_while(move |filter| filter.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_test_support::Rng;

    fn random_name(rng: &mut Rng, levels: &[&str]) -> String {
        let name = (0..=rng.below(3)).map(|_| levels[rng.below_usize(levels.len())]);
        name.collect::<Vec<_>>().join("/")
    }

    #[test]
    fn matching_finds_exactly_the_matching_filters() {
        let (mut rng, mut subscriptions, mut filters) =
            (Rng::new(1), Subscriptions::default(), Vec::new());
        while filters.len() < 120 {
            let filter = random_name(&mut rng, &["a", "ab", "", "$s", "+", "#"]);
            if topic::is_valid_filter(&filter) && !filters.contains(&filter) {
                filters.push(filter.clone());
                let id = Some(filters.len() as u32);
                let options = Options {
                    id,
                    ..Options::default()
                };
                subscriptions.insert(
                    filter.as_bytes(),
                    Subscription::new(&filter, options, Version::V500),
                );
            }
        }
        for _ in 0..500 {
            let name = random_name(&mut rng, &["a", "ab", "", "$s", "c"]);
            let mut found = subscriptions
                .matching(QueueKind::Qos0, name.as_bytes(), false)
                .ids;
            found.sort_unstable();
            let expected = (1..)
                .zip(&filters)
                .filter(|(_, f)| topic::matches(f.as_bytes(), name.as_bytes()));
            assert_eq!(found, Vec::from_iter(expected.map(|(id, _)| id)), "{name}");
        }
    }

    #[test]
    fn copy_in_the_qos_1_queue_has_the_options_of_both_queues() {
        let mut subscriptions = Subscriptions::default();
        for (id, filter, qos) in [(1, "+", Qos::AtMostOnce), (2, "a", Qos::ExactlyOnce)] {
            let options = Options {
                qos,
                no_local: qos == Qos::ExactlyOnce,
                id: Some(id),
                ..Options::default()
            };
            let new = Subscription::new(filter, options, Version::V500);
            subscriptions.insert(filter.as_bytes(), new);
        }
        for (queue, name, is_own, qos, ids) in [
            (
                QueueKind::Qos1,
                "a",
                false,
                Some(Qos::ExactlyOnce),
                &[1, 2][..],
            ),
            (QueueKind::Qos1, "a", true, Some(Qos::AtMostOnce), &[1]),
            (QueueKind::Qos1, "b", false, None, &[]),
            (QueueKind::Qos0, "a", false, Some(Qos::AtMostOnce), &[1]),
        ] {
            let matched = subscriptions.matching(queue, name.as_bytes(), is_own);
            assert_eq!(
                (matched.qos, &matched.ids[..]),
                (qos, ids),
                "{queue:?} {name}"
            );
        }
    }

    #[test]
    fn binding_restores_its_subscription() {
        let all = Options {
            qos: Qos::ExactlyOnce,
            no_local: true,
            retain_as_published: true,
            retain_handling: RetainHandling::Never,
            id: Some(268_435_455),
        };
        let plain = |qos| Options {
            qos,
            ..Options::default()
        };
        for (filter, options, version) in [
            ("a.b/+", all, Version::V500),
            ("a/+", plain(Qos::AtMostOnce), Version::V311),
            (
                "bridged",
                Options {
                    no_local: true,
                    ..plain(Qos::AtLeastOnce)
                },
                Version::V311,
            ),
            ("a/#", plain(Qos::AtLeastOnce), Version::V311),
            ("a/*", plain(Qos::ExactlyOnce), Version::V311),
            ("$share/g/a", plain(Qos::AtMostOnce), Version::V311),
        ] {
            let new = Subscription::new(filter, options, version);
            let key = Vec::from_iter(topic::to_key(filter.as_bytes()));
            assert_eq!(
                topic::filter_of_binding(&key, &new.arguments),
                filter.as_bytes()
            );
            assert_eq!(
                Subscription::from_binding(new.queue, new.arguments.clone()),
                new
            );
        }
    }
}
