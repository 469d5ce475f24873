//! The other nodes' reports on this node's data, and the verdict that follows. Pure: time comes in
//! with each call.
//!
//! A node that has started may have promised more than its disk shows, if somebody has put an older
//! one back. Every node that it was linked with since the copy was made knows a later edition, so
//! it need only ask enough of them:
//! - One that knows a later edition is enough: the data is older than it was.
//! - With the word of all others nothing can have been forgotten that counts: what a node promises,
//!   it promises to one of them.
//! - With a majority's, one of which has heard of this node up to its end, or nearly so, the rest
//!   need not be waited for, but for a moment: links come up one after the other.
//! - Otherwise those that are missing get some time. They may be gone for good, and the cluster
//!   must go on: that this node was in touch with nobody but them since a copy was made that is
//!   then put back while they are away, nobody who is there could tell.
//! - Without a majority there is nothing to take part in, so it gets longer. But not for ever:
//!   members may have been replaced while this node was away, and its data still names the former
//!   ones.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use warren_model::{Incarnation, planted};

/// An edition of a node's data: which start of the node has written it, and a count.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Edition(pub(crate) u64);

/// Editions that a node may have written before its end without anybody's hearing of them.
const UNHEARD: u64 = 2;
/// How long links may take that come up together with the first.
const MOMENT: Duration = Duration::from_millis(100);
/// By how much longer a majority is waited for than those that are missing beside one.
const FOR_MAJORITY: u32 = 10;
const START_SHIFT: u32 = 32;

impl Edition {
    /// The edition before the first one of a start.
    pub(crate) fn before(start: Incarnation) -> Self {
        Self(start.0 << START_SHIFT)
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The start that has written it.
    pub(crate) fn start(self) -> Incarnation {
        Incarnation(self.0 >> START_SHIFT)
    }
}

/// The reports of other nodes since this node's start.
#[derive(Debug, Default)]
pub(crate) struct Witnesses {
    /// The edition that was on the disk at the start.
    found: Edition,
    /// Whether this node votes in the metadata group.
    votes: bool,
    /// Names of the other nodes, and whether they vote there.
    others: BTreeMap<String, bool>,
    /// Of whom the word is there, and whether it was in touch with this node until its end.
    heard: BTreeMap<String, bool>,
    /// The latest edition that somebody knows of, if that is later than it can be.
    later: Option<Edition>,
    /// Since when anybody has been heard.
    first: Option<Instant>,
    /// Since when a majority has been heard.
    majority: Option<Instant>,
}

/// The verdict on this node's data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Nobody who would have to know knows anything later.
    Newest,
    /// Somebody knows a later edition than this one.
    Older,
    /// Not enough have said anything: ask again then, or when somebody has.
    Open(Option<Instant>),
}

impl Witnesses {
    /// `members` are the metadata group's by name, and whether they vote; where there is no group
    /// yet, nobody does.
    pub(crate) fn new(found: Edition, me: &str, mut members: BTreeMap<String, bool>) -> Self {
        Self {
            found,
            votes: members.remove(me).unwrap_or(false),
            others: members,
            ..Self::default()
        }
    }

    /// Somebody says what edition of this node's data it knows. `now` is the one on the disk. One
    /// of an older release keeps no editions, and is taken to know none.
    pub(crate) fn hear(&mut self, name: &str, known: Option<Edition>, now: Edition) {
        let is_first = !self.heard.contains_key(name);
        // Linked nodes have been told of the editions that this start has written; a node that
        // hears of this start for the first time knows earlier ones only.
        let latest = if is_first { self.found } else { now };
        let known = known.unwrap_or(latest);
        if known > latest {
            self.later = self.later.max(Some(known));
        }
        if is_first {
            let in_touch = known.0 + UNHEARD >= self.found.0;
            self.heard.insert(name.to_owned(), in_touch);
        }
    }

    /// The edition that was on the disk at the start.
    pub(crate) fn found(&self) -> Edition {
        self.found
    }

    /// Whether a node has said anything since this one's start.
    pub(crate) fn has_heard(&self, name: &str) -> bool {
        self.heard.contains_key(name)
    }

    /// The latest edition that somebody knows, if this node's data is older.
    pub(crate) fn later(&self) -> Option<Edition> {
        self.later
    }

    /// `patience` is what those that are missing get once a majority has been heard.
    pub(crate) fn judge(&mut self, now: Instant, patience: Duration) -> Verdict {
        if self.later.is_some() && !planted!(OlderCopyTrusted) {
            return Verdict::Older;
        }
        if self.others.keys().all(|name| self.has_heard(name)) {
            return Verdict::Newest;
        }
        if self.heard.is_empty() {
            return Verdict::Open(None);
        }
        let first = *self.first.get_or_insert(now);
        let until = if !self.is_majority() {
            first + patience * FOR_MAJORITY
        } else {
            let majority = *self.majority.get_or_insert(now);
            let in_touch = self.heard.values().any(|in_touch| *in_touch);
            majority + if in_touch { MOMENT } else { patience }
        };
        if now >= until {
            Verdict::Newest
        } else {
            Verdict::Open(Some(until))
        }
    }

    /// Whether those that have been heard are a majority with this node. Anybody is where nobody
    /// votes.
    fn is_majority(&self) -> bool {
        let voters = || self.others.iter().filter(|(_, votes)| **votes);
        let heard = voters().filter(|(name, _)| self.has_heard(name)).count();
        let (here, all) = (usize::from(self.votes), voters().count());
        all == 0 || heard + here > (all + here) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(3);

    fn edition(start: u64, count: u64) -> Edition {
        Edition(Edition::before(Incarnation(start)).0 + count)
    }

    /// Of node "a", which votes as these do.
    fn witnesses(found: Edition, others: &[&str]) -> Witnesses {
        let all = others.iter().chain(&["a"]);
        Witnesses::new(found, "a", all.map(|name| ((*name).into(), true)).collect())
    }

    #[test]
    fn a_node_on_its_own_has_nobody_to_ask() {
        let mut alone = witnesses(edition(4, 9), &[]);
        assert_eq!(alone.judge(Instant::now(), PATIENCE), Verdict::Newest);
    }

    #[test]
    fn whoever_knows_a_later_edition_is_believed() {
        let (found, now) = (edition(4, 9), Instant::now());
        for later in [edition(4, 10), edition(5, 1)] {
            let mut three = witnesses(found, &["b", "c"]);
            three.hear("b", Some(later), found);
            assert_eq!(three.judge(now, PATIENCE), Verdict::Older);
            three.hear("c", Some(found), found);
            assert_eq!(three.judge(now, PATIENCE), Verdict::Older);
            assert_eq!(three.later(), Some(later));
        }
        // A node that is new here, or has replaced another one, is none of those that must have
        // been heard, and is believed all the same.
        let mut three = witnesses(found, &["b", "c"]);
        three.hear("d", Some(edition(4, 10)), found);
        assert_eq!(three.judge(now, PATIENCE), Verdict::Older);
    }

    #[test]
    fn all_need_no_time() {
        let (found, now) = (edition(4, 9), Instant::now());
        for known in [found, edition(3, 2), Edition::default()] {
            let mut three = witnesses(found, &["b", "c"]);
            for name in ["b", "c"] {
                three.hear(name, Some(known), found);
            }
            assert_eq!(three.judge(now, PATIENCE), Verdict::Newest);
        }
    }

    #[test]
    fn a_majority_is_enough_if_one_of_it_was_in_touch_until_the_end() {
        let (found, now) = (edition(4, 9), Instant::now());
        let soon = now + MOMENT;
        let mut three = witnesses(found, &["b", "c"]);
        assert_eq!(three.judge(now, PATIENCE), Verdict::Open(None));
        three.hear("b", Some(edition(4, 7)), found);
        assert_eq!(three.judge(now, PATIENCE), Verdict::Open(Some(soon)));
        assert_eq!(three.judge(soon, PATIENCE), Verdict::Newest);
        let mut five = witnesses(found, &["b", "c", "d", "e"]);
        five.hear("b", Some(found), found);
        let late = now + PATIENCE * FOR_MAJORITY;
        assert_eq!(five.judge(now, PATIENCE), Verdict::Open(Some(late)));
        five.hear("c", Some(edition(2, 7)), found);
        assert_eq!(five.judge(now, PATIENCE), Verdict::Open(Some(soon)));
        assert_eq!(five.judge(soon, PATIENCE), Verdict::Newest);
    }

    #[test]
    fn who_may_know_more_is_waited_for() {
        let (found, now) = (edition(4, 9), Instant::now());
        let mut three = witnesses(found, &["b", "c"]);
        // It was away when this node wrote last.
        three.hear("b", Some(edition(4, 2)), found);
        let until = now + PATIENCE;
        assert_eq!(three.judge(now, PATIENCE), Verdict::Open(Some(until)));
        assert_eq!(three.judge(until, PATIENCE), Verdict::Newest);
    }

    /// Only voters make a majority: a cluster of seven goes on with three of five.
    #[test]
    fn who_does_not_vote_need_not_be_there() {
        let (found, now) = (edition(4, 9), Instant::now());
        let votes = [
            ("a", true),
            ("b", true),
            ("c", true),
            ("d", true),
            ("e", true),
        ];
        let learns = [("f", false), ("g", false)];
        let all = votes.iter().chain(&learns);
        let all: BTreeMap<_, _> = all.map(|(name, votes)| ((*name).into(), *votes)).collect();
        for (me, heard) in [("a", &["b", "c"][..]), ("f", &["a", "b", "c"][..])] {
            let mut seven = Witnesses::new(found, me, all.clone());
            for name in heard {
                let late = now + PATIENCE * FOR_MAJORITY;
                seven.hear("g", Some(found), found);
                assert_eq!(seven.judge(now, PATIENCE), Verdict::Open(Some(late)));
                seven.hear(name, Some(found), found);
            }
            assert_eq!(
                seven.judge(now + MOMENT, PATIENCE),
                Verdict::Open(Some(now + MOMENT * 2))
            );
            assert_eq!(seven.judge(now + MOMENT * 2, PATIENCE), Verdict::Newest);
        }
    }

    /// A node that was away meanwhile knows only members that are there no more.
    #[test]
    fn members_that_were_replaced_are_not_waited_for_for_ever() {
        let (found, now) = (edition(4, 9), Instant::now());
        let mut three = witnesses(found, &["b", "c"]);
        for name in ["d", "e"] {
            three.hear(name, Some(Edition::default()), found);
        }
        let late = now + PATIENCE * FOR_MAJORITY;
        assert_eq!(three.judge(now, PATIENCE), Verdict::Open(Some(late)));
        assert_eq!(three.judge(late, PATIENCE), Verdict::Newest);
    }

    /// Its configuration may name nodes that are yet to come.
    #[test]
    fn a_new_node_needs_one_other() {
        let now = Instant::now();
        let names = ["a", "b", "c", "d", "e"];
        let names = names.map(|name| (name.to_owned(), false)).into();
        let mut new = Witnesses::new(Edition::default(), "e", names);
        assert_eq!(new.judge(now, PATIENCE), Verdict::Open(None));
        new.hear("a", Some(Edition::default()), Edition::default());
        assert_eq!(new.judge(now, PATIENCE), Verdict::Open(Some(now + MOMENT)));
        assert_eq!(new.judge(now + MOMENT, PATIENCE), Verdict::Newest);
    }

    #[test]
    fn what_this_start_has_written_is_no_news() {
        let (found, now) = (edition(4, 9), Instant::now());
        let mut three = witnesses(found, &["b", "c"]);
        three.hear("b", Some(found), found);
        // A link that comes up again.
        three.hear("b", Some(edition(5, 3)), edition(5, 4));
        assert_eq!(
            three.judge(now, PATIENCE),
            Verdict::Open(Some(now + MOMENT))
        );
        // A node that was away all the time cannot know of this start: there was another one after
        // that which the disk shows.
        three.hear("c", Some(edition(4, 10)), edition(5, 4));
        assert_eq!(three.judge(now, PATIENCE), Verdict::Older);
        // A process that goes on from what its memory was, as a virtual machine's that was put
        // back.
        let mut resumed = witnesses(found, &["b"]);
        resumed.hear("b", Some(found), found);
        resumed.hear("b", Some(edition(5, 8)), edition(5, 4));
        assert_eq!(resumed.judge(now, PATIENCE), Verdict::Older);
    }

    #[test]
    fn an_older_release_knows_no_editions() {
        let (found, now) = (edition(4, 9), Instant::now());
        let mut three = witnesses(found, &["b", "c"]);
        for name in ["b", "c"] {
            three.hear(name, None, found);
        }
        assert_eq!(three.judge(now, PATIENCE), Verdict::Newest);
    }
}
