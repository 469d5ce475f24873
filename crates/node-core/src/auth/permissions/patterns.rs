//! The compiled permission patterns of an internal user's session.

use super::Access;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_auth::within_level;
use warren_routing::Pattern;

/// Maximum number of compiled topic permission patterns per session.
const TOPICS_MAX: usize = 64;

const CLIENT_ID: &str = "{client_id}";
const MATCHES_NOTHING: &str = r"[^\s\S]";

/// A session's cache of compiled patterns. A pattern is recompiled when its text changes in the
/// routing table.
#[derive(Debug, Default)]
pub(in crate::auth) struct PatternCache {
    patterns: Mutex<[Option<CompiledPattern>; 3]>,
    /// Topic patterns, keyed by exchange, by whether the pattern is for writing, and by its form.
    topics: Mutex<BTreeMap<(String, bool, TopicForm), CompiledPattern>>,
    /// The value of `{client_id}` in topic patterns.
    client_id: Option<Arc<str>>,
}

/// The text that a topic pattern is matched against.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum TopicForm {
    Key,
    /// A [`warren_auth::level_key`], in which the value of a variable is within one level.
    Levels,
}

/// A pattern's text and its compiled form, which is `None` if the text is invalid.
#[derive(Debug)]
struct CompiledPattern {
    text: String,
    pattern: Option<Pattern>,
}

impl PatternCache {
    pub(in crate::auth) fn of_client(client_id: Arc<str>) -> Self {
        Self {
            client_id: Some(client_id),
            ..Self::default()
        }
    }

    pub(super) fn topic_matches(
        &self,
        exchange: &str,
        (writes, form): (bool, TopicForm),
        text: &str,
        [user, vhost]: [&str; 2],
        key: &str,
    ) -> bool {
        if text.is_empty() {
            return key.is_empty();
        }
        let mut topics = self.topics.lock();
        if topics.len() >= TOPICS_MAX {
            topics.clear();
        }
        let compiled = topics
            .entry((exchange.to_owned(), writes, form))
            .or_insert_with(|| CompiledPattern {
                text: String::new(),
                pattern: None,
            });
        if compiled.text != text {
            // Escape the substituted names so that they match literally.
            let escape = |value: &str| match form {
                TopicForm::Key => regex::escape(value),
                TopicForm::Levels => regex::escape(&within_level(value)),
            };
            let expand = |part: &str| {
                part.replace("{username}", &escape(user))
                    .replace("{vhost}", &escape(vhost))
            };
            let client_id = match self.client_id.as_deref() {
                None => CLIENT_ID.to_owned(),
                // The client chooses its id, and could otherwise subscribe to the topics of all others.
                Some(id) if id.contains(['*', '+', '#']) => MATCHES_NOTHING.to_owned(),
                Some(id) => escape(id),
            };
            let expanded = Vec::from_iter(text.split(CLIENT_ID).map(expand)).join(&client_id);
            let pattern = Pattern::new(&expanded).inspect_err(|error| tracing::warn!(pattern = text, %error, "invalid topic permission pattern; denying access")).ok();
            *compiled = CompiledPattern {
                text: text.to_owned(),
                pattern,
            };
        }
        let pattern = compiled.pattern.as_ref();
        pattern.is_some_and(|pattern| pattern.is_match(key))
    }

    pub(super) fn matches(&self, access: Access, text: &str, name: &str) -> bool {
        // As in RabbitMQ, an empty pattern matches no resource.
        match text {
            ".*" => return true,
            "" => return name.is_empty(),
            _ => {}
        }
        let mut patterns = self.patterns.lock();
        let slot = &mut patterns[access as usize];
        if slot.as_ref().is_none_or(|compiled| compiled.text != text) {
            let pattern = Pattern::new(text).inspect_err(|error| tracing::warn!(pattern = text, %error, "invalid permission pattern; denying access")).ok();
            *slot = Some(CompiledPattern {
                text: text.to_owned(),
                pattern,
            });
        }
        slot.as_ref()
            .and_then(|compiled| compiled.pattern.as_ref())
            .is_some_and(|pattern| pattern.is_match(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_like_rabbitmq_and_recompile_on_change() {
        let p = PatternCache::default();
        assert!(p.matches(Access::Read, ".*", "anything"));
        assert!(!p.matches(Access::Read, "", "q"));
        assert!(!p.matches(Access::Read, "^$", "q"));
        assert!(p.matches(Access::Read, "^q-", "q-1"));
        assert!(!p.matches(Access::Read, "^q-", "x-q-1"));
        assert!(
            p.matches(Access::Write, "q", "x-q-1"),
            "patterns are unanchored by default"
        );
        assert!(p.matches(Access::Write, r"^(?!amq\.)", "q"));
        assert!(!p.matches(Access::Write, r"^(?!amq\.)", "amq.q"));
        assert!(
            !p.matches(Access::Read, "(", "("),
            "an invalid pattern denies access"
        );
    }

    #[test]
    fn value_of_a_variable_is_within_one_level() {
        for text in [
            r"^u\.{username}\.x\.",
            r"^u\.{client_id}\.x\.",
            r"^u\.{vhost}\.x\.",
        ] {
            let matches = |value: &str, topic| {
                let (key, form) = (warren_auth::level_key(topic, text), TopicForm::Levels);
                PatternCache::of_client(value.into()).topic_matches(
                    "x",
                    (true, form),
                    text,
                    [value; 2],
                    &key,
                )
            };
            assert!(
                matches("a.b", "u/a.b/x/t") && !matches("a.b", "u/a/b/x/t"),
                "{text}"
            );
            assert!(
                matches("a", "u/a/x/t") && !matches("a", "u/a.x/t"),
                "{text}"
            );
        }
    }

    #[test]
    fn topic_pattern_placeholders_match_literally() {
        let p = PatternCache::default();
        let matches = |text: &str, user: &str, key: &str| {
            PatternCache::default().topic_matches(
                "x",
                (true, TopicForm::Key),
                text,
                [user, "/"],
                key,
            )
        };
        assert!(matches(r"^{username}\.", "a.b", "a.b.c"));
        assert!(!matches(r"^{username}\.", "a.b", "axb.c"));
        assert!(matches("{vhost}$", "u", "k/"));
        // A name with characters that are special in patterns.
        let odd = "a-&~# b";
        assert!(matches(r"^{username}(?!\.x)", odd, "a-&~# b.c"));
        assert!(!matches(r"^{username}(?!\.x)", odd, "a-&~# b.x"));
        assert!(matches("", "u", "") && !matches("", "u", "k"));
        assert!(!matches("(", "u", "("), "an invalid pattern denies access");
        for (text, expected) in [("^a", true), ("^b", false), ("^a", true)] {
            assert_eq!(
                p.topic_matches("x", (true, TopicForm::Key), text, ["u", "/"], "a"),
                expected
            );
        }
    }
}
