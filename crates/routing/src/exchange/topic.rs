//! The topic exchange type. Keys are dot-separated words. In a binding key, `*` matches one word
//! and `#` matches zero or more.
//!
//! Binding keys form a trie over interned words. Routing walks it like a nondeterministic finite
//! automaton, tracking the set of nodes reachable by the words read so far, so several `#` cost no
//! more than one. A word that occurs in no binding key is not interned and matches only wildcards.
//!
//! As in RabbitMQ, an empty key has no words: `#` matches it and `*` does not. An empty string
//! between dots is a word.
//!
//! A message from MQTT matches MQTT subscriptions by [level](super::levels) instead.
//!
//! Cost: the number of words in the routing key times the number of trie nodes reached. Bindings
//! that do not match are never visited.

use super::levels::MqttTopic;
use super::{BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, Scratch};
use crate::table::bindings::BindingList;
use crate::table::hash;
use crate::table::hash::NumberSet;
use crate::table::names::{Interner, Symbol};
use crate::table::slab::{NONE, Slab};
use crate::table::split_table::SplitTable;
use smallvec::SmallVec;
use warren_amqp091::Table;
use warren_model::Refusal;
use warren_model::mqtt::topic::FILTER_ARGUMENT;

/// The root node, which represents the empty key.
const ROOT: u32 = 0;

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    nodes: Slab<TrieNode>,
    /// Child nodes indexed by `(parent, word)`, excluding wildcard children.
    children: SplitTable<u32>,
    /// The number of bindings that state an MQTT filter, which their key may not express.
    stated_filters: u32,
}

#[derive(Clone, Debug)]
struct TrieNode {
    parent: u32,
    /// The word on the edge from the parent: a symbol number, [`STAR`] or [`HASH`].
    word: u32,
    star: u32,
    hash: u32,
    /// The number of children, excluding wildcard children.
    word_children: u32,
    /// Head of the list of bindings whose key ends at this node.
    head: u32,
}

/// Wildcard markers. They cannot collide with symbols, because a slab never grows this large.
const STAR: u32 = NONE - 1;
const HASH: u32 = NONE - 2;

impl TrieNode {
    fn new(parent: u32, word: u32) -> Self {
        Self {
            parent,
            word,
            star: NONE,
            hash: NONE,
            word_children: 0,
            head: NONE,
        }
    }

    fn is_unused(&self) -> bool {
        self.head == NONE && self.word_children == 0 && self.star == NONE && self.hash == NONE
    }
}

fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let some = if key.is_empty() {
        None
    } else {
        Some(key.split(|byte| *byte == b'.'))
    };
    some.into_iter().flatten()
}

impl Topic {
    fn child(&self, parent: u32, word: u32) -> Option<u32> {
        match word {
            STAR => Some(self.nodes[parent].star).filter(|child| *child != NONE),
            HASH => Some(self.nodes[parent].hash).filter(|child| *child != NONE),
            word => {
                let is_match = |node: &u32| {
                    self.nodes[*node].parent == parent && self.nodes[*node].word == word
                };
                self.children
                    .find(hash::pair(parent, word), is_match)
                    .copied()
            }
        }
    }

    /// Returns the child of `parent` for the word `text`, creating it if necessary. Each node holds
    /// one reference to its word.
    fn descend(&mut self, names: &mut Interner, parent: u32, text: &[u8]) -> u32 {
        let word = match text {
            b"*" => STAR,
            b"#" => HASH,
            text => names.acquire(text).0,
        };
        if let Some(child) = self.child(parent, word) {
            if word < HASH {
                names.release(Symbol(word));
            }
            return child;
        }
        let child = self.nodes.insert(TrieNode::new(parent, word));
        match word {
            STAR => self.nodes[parent].star = child,
            HASH => self.nodes[parent].hash = child,
            word => {
                self.nodes[parent].word_children += 1;
                let nodes = &self.nodes;
                self.children
                    .insert_unique(hash::pair(parent, word), child, |node| {
                        hash::pair(nodes[*node].parent, nodes[*node].word)
                    });
            }
        }
        child
    }

    /// Removes unused nodes, from `node` towards the root.
    fn prune(&mut self, names: &mut Interner, mut node: u32) {
        while node != ROOT && self.nodes[node].is_unused() {
            let TrieNode { parent, word, .. } = self.nodes.remove(node);
            match word {
                STAR => self.nodes[parent].star = NONE,
                HASH => self.nodes[parent].hash = NONE,
                word => {
                    self.nodes[parent].word_children -= 1;
                    self.children.remove_number(hash::pair(parent, word), node);
                    names.release(Symbol(word));
                }
            }
            node = parent;
        }
    }

    /// Activates `node` and its chain of `#` children, since `#` also matches zero words.
    fn enter(&self, mut node: u32, active: &mut NumberSet) {
        while node != NONE && active.insert(node) {
            node = self.nodes[node].hash;
        }
    }

    fn step(&self, word: Option<Symbol>, current: &NumberSet, next: &mut NumberSet) {
        for &node in current.as_slice() {
            let state = &self.nodes[node];
            if state.word == HASH && node != ROOT {
                self.enter(node, next);
            }
            if state.star != NONE {
                self.enter(state.star, next);
            }
            if state.word_children > 0
                && let Some(child) = word.and_then(|word| self.child(node, word.0))
            {
                self.enter(child, next);
            }
        }
    }

    /// Returns the node that the words of a binding key lead to from `start`.
    fn follow<'a>(
        &self,
        names: &Interner,
        start: u32,
        mut words: impl Iterator<Item = &'a [u8]>,
    ) -> Option<u32> {
        words.try_fold(start, |node, word| {
            let word = match word {
                b"*" => STAR,
                b"#" => HASH,
                word => names.find(word)?.0,
            };
            self.child(node, word)
        })
    }

    fn bindings_at(&self, lookup: &MatchContext<'_, '_>, nodes: &NumberSet, hits: &mut Vec<u32>) {
        for &node in nodes.as_slice() {
            let head = self.nodes[node].head;
            hits.extend(lookup.bindings.iter(BindingList::Match, head));
        }
    }

    /// Corrects the hits from `first` on, which have matched by key, for a message from MQTT.
    #[inline(never)]
    fn match_levels(
        &self,
        topic: &MqttTopic,
        lookup: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        (hits, first): (&mut Vec<u32>, usize),
    ) {
        if !topic.has_dots() {
            if topic.is_reserved() || self.stated_filters > 0 {
                retain_from(hits, first, |hit| topic.matches(lookup, hit) != Some(false));
            }
            return;
        }
        retain_from(hits, first, |hit| topic.matches(lookup, hit).is_none());
        // A wildcard consumes a whole level, and a literal level is the path of its words.
        let (mut current, mut next) = (&mut scratch.current, &mut scratch.next);
        current.clear();
        self.enter(ROOT, current);
        for level in topic.levels() {
            next.clear();
            self.step(None, current, next);
            for &node in current.as_slice() {
                let words = level.split(|byte| *byte == b'.');
                if let Some(end) = self.follow(lookup.names, node, words) {
                    self.enter(end, next);
                }
            }
            std::mem::swap(&mut current, &mut next);
        }
        let first = hits.len();
        self.bindings_at(lookup, current, hits);
        retain_from(hits, first, |hit| topic.matches(lookup, hit) == Some(true));
    }
}

/// Like `Vec::retain`, but keeps the hits before `first`, which are those of other exchanges.
fn retain_from(hits: &mut Vec<u32>, first: usize, keeps: impl Fn(u32) -> bool) {
    hits.extract_if(first.., |hit| !keeps(*hit)).for_each(drop);
}

fn states_filter(arguments: Table<'_>) -> bool {
    arguments.get(FILTER_ARGUMENT).is_some()
}

impl ExchangeType for Topic {
    fn new(_: Table<'_>, _: &str) -> Result<Self, Refusal> {
        let mut nodes = Slab::default();
        let root = nodes.insert(TrieNode::new(NONE, NONE));
        debug_assert_eq!(root, ROOT);
        Ok(Self {
            nodes,
            children: SplitTable::default(),
            stated_filters: 0,
        })
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        self.stated_filters += u32::from(states_filter(binding.arguments));
        let node =
            words(binding.key).fold(ROOT, |node, word| self.descend(store.names, node, word));
        store.bindings.link(
            BindingList::Match,
            &mut self.nodes[node].head,
            binding.number,
        );
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        let key: SmallVec<u8, 64> = SmallVec::from(store.names.get(store.bindings.get(number).key));
        let arguments = Table::parse(store.names.get(store.bindings.get(number).arguments));
        self.stated_filters -= u32::from(arguments.is_ok_and(states_filter));
        let Some(node) = self.follow(store.names, ROOT, words(&key)) else {
            unreachable!("every binding's key has its node")
        };
        store
            .bindings
            .unlink(BindingList::Match, &mut self.nodes[node].head, number);
        self.prune(store.names, node);
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        let first = hits.len();
        for key in lookup.message.keys {
            let (mut current, mut next) = (&mut scratch.current, &mut scratch.next);
            current.clear();
            self.enter(ROOT, current);
            for word in words(key) {
                next.clear();
                self.step(lookup.names.find(word), current, next);
                std::mem::swap(&mut current, &mut next);
            }
            self.bindings_at(lookup, current, hits);
        }
        if let Some(topic) = MqttTopic::of(lookup) {
            self.match_levels(&topic, lookup, scratch, (hits, first));
        }
        Ok(())
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        if let Some(result) = MqttTopic::of(lookup).and_then(|topic| topic.explain(lookup, number))
        {
            return Ok(result);
        }
        let pattern: Vec<&[u8]> =
            words(lookup.names.get(lookup.bindings.get(number).key)).collect();
        let mut furthest = 0;
        for key in lookup.message.keys {
            let key: Vec<&[u8]> = words(key).collect();
            match match_words(&pattern, &key) {
                Ok(()) => return Ok((true, "the routing key matches the pattern".to_owned())),
                Err(matched) => furthest = furthest.max(matched),
            }
        }
        let why = match pattern.get(furthest) {
            Some(word) => format!(
                "pattern word {} ('{}') does not match the routing key",
                furthest + 1,
                String::from_utf8_lossy(word)
            ),
            None => "the routing key has more words than the pattern allows".to_owned(),
        };
        Ok((false, why))
    }
}

/// Matches `key` against `pattern`. On a mismatch, returns the number of pattern words that
/// matched.
fn match_words(pattern: &[&[u8]], key: &[&[u8]]) -> Result<(), usize> {
    // `reached[i]` is true if the pattern so far matches the first `i` words of the key.
    let mut reached = vec![false; key.len() + 1];
    reached[0] = true;
    for (done, word) in pattern.iter().enumerate() {
        let mut next = vec![false; key.len() + 1];
        for i in 0..=key.len() {
            next[i] = match *word {
                b"#" => reached[i] || i > 0 && next[i - 1],
                b"*" => i > 0 && reached[i - 1],
                word => i > 0 && reached[i - 1] && key[i - 1] == word,
            };
        }
        if !next.contains(&true) {
            return Err(done);
        }
        reached = next;
    }
    if reached[key.len()] {
        Ok(())
    } else {
        Err(pattern.len())
    }
}
