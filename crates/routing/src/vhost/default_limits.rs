//! The limits that new virtual hosts get from the global parameter [`DEFAULT_VHOST_LIMITS`].
//!
//! The first entry whose pattern matches applies once, as in RabbitMQ. Its limits are then ordinary ones.
//!
//! Invariant: one command creates a virtual host and its limits, so no node shows it without them.
//!
//! Cost: the patterns are compiled once for each value of the parameter.

use crate::command::apply::ApplyOutput;
use crate::policy::pattern::Pattern;
use crate::record::events::vhost_limit_name;
use crate::table::Table;
use crate::vhost::limits::Limits;
use serde_json::{Map, Value};
use std::sync::{Arc, OnceLock};
use warren_model::command::VhostLimit;
use warren_model::global_parameter::DEFAULT_VHOST_LIMITS;
use warren_model::{FeatureLevel, Refusal};

const ENTRIES_MAX: usize = 100;
/// The compiled size of one pattern. Every node keeps all of them.
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// Parses a limit of a virtual host. A negative value means unlimited.
///
/// # Errors
/// Describes an unknown name or an invalid value.
pub fn parse_vhost_limit(name: &str, value: &Value) -> Result<(VhostLimit, i64), String> {
    let limit = parse_vhost_limit_name(name)?;
    match value.as_i64() {
        Some(0) if limit.is_rate() => Err(format!(
            "{name} must be at least 1, or negative for no limit"
        )),
        Some(value) => Ok((limit, value)),
        None => Err(format!("{name} must be an integer, not {value}")),
    }
}

/// Returns the limit of a virtual host that has this name.
///
/// # Errors
/// Lists the valid names.
pub fn parse_vhost_limit_name(name: &str) -> Result<VhostLimit, String> {
    let mut all = VhostLimit::ALL.into_iter();
    all.find(|limit| vhost_limit_name(*limit) == name)
        .ok_or_else(|| {
            let names = VhostLimit::ALL.map(vhost_limit_name).join(", ");
            format!("'{name}' is not recognised as a limit; valid limits are {names}")
        })
}

/// A valid value of [`DEFAULT_VHOST_LIMITS`].
#[derive(Debug, Default)]
pub struct DefaultLimits(Vec<(Pattern, Limits<VhostLimit>)>);

impl DefaultLimits {
    /// Parses a list such as `[{"pattern": "^team-", "max-queues": 100}]`.
    ///
    /// # Errors
    /// Describes the first mistake.
    pub fn parse(value: &Value) -> Result<Self, String> {
        let entries = value
            .as_array()
            .ok_or(r#"expected a list such as [{"pattern": "^team-", "max-queues": 100}]"#)?;
        if entries.len() > ENTRIES_MAX {
            let count = entries.len();
            return Err(format!("{count} entries; the limit is {ENTRIES_MAX}"));
        }
        let parse = |(number, entry): (usize, &Value)| {
            let fields = entry.as_object().ok_or("expected an object".to_owned());
            fields
                .and_then(parse_entry)
                .map_err(|error| format!("entry {number}: {error}"))
        };
        let entries: Result<_, _> = (1..).zip(entries).map(parse).collect();
        entries.map(Self)
    }
}

fn parse_entry(fields: &Map<String, Value>) -> Result<(Pattern, Limits<VhostLimit>), String> {
    let text = fields.get("pattern").map_or(Some(""), Value::as_str);
    let pattern = Pattern::with_size_limit(
        text.ok_or("the pattern must be a string")?,
        PATTERN_BYTES_MAX,
    )
    .map_err(|error| format!("invalid pattern: {error}"))?;
    let limits = fields.iter().filter(|(name, _)| *name != "pattern");
    let limits = limits.map(|(name, value)| parse_vhost_limit(name, value));
    Ok((pattern, limits.collect::<Result<_, _>>()?))
}

/// The parsed parameter. It is replaced whenever the parameter changes, and filled on first use.
pub(crate) type CachedDefaultLimits = Arc<OnceLock<DefaultLimits>>;

impl Table {
    /// Returns the limits that a virtual host would get if it were created now.
    pub fn default_limits_for(&self, vhost: &str) -> Option<&Limits<VhostLimit>> {
        let text = self
            .global_parameter(DEFAULT_VHOST_LIMITS)
            .filter(|_| self.level() >= FeatureLevel::QUOTAS)?;
        // Earlier releases stored any value under this name.
        let parse = || DefaultLimits::parse(&serde_json::from_str(text).ok()?).ok();
        let DefaultLimits(entries) = self
            .default_limits
            .get_or_init(|| parse().unwrap_or_default());
        let first = entries.iter().find(|(pattern, _)| pattern.is_match(vhost));
        first.map(|(_, limits)| limits)
    }

    /// Gives a new virtual host its default limits.
    pub(crate) fn set_default_limits(
        &mut self,
        vhost: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let limits = self.default_limits_for(vhost).cloned().unwrap_or_default();
        limits
            .into_iter()
            .try_for_each(|(limit, value)| self.set_vhost_limit(vhost, limit, Some(value), applied))
    }

    /// Must follow every change of the global parameter `name`.
    pub(crate) fn forget_default_limits(&mut self, name: &str) {
        if name == DEFAULT_VHOST_LIMITS {
            self.default_limits = CachedDefaultLimits::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use warren_model::{Command, CommandOutcome, Definition};

    fn apply(table: &mut Table, command: Command) -> CommandOutcome {
        let index = table.index() + 1;
        let mut outcomes = table.apply(index, &[command], &mut ApplyOutput::default());
        outcomes.remove(0)
    }

    fn table_at(level: FeatureLevel) -> Table {
        let mut table = Table::default();
        apply(&mut table, Command::RaiseLevel { level: level.0 });
        assert_eq!(table.level(), level);
        table
    }

    fn set_defaults(table: &mut Table, value: &Value) {
        let (name, value) = (DEFAULT_VHOST_LIMITS.to_owned(), value.to_string());
        apply(table, Command::PutGlobalParameter { name, value });
    }

    /// Creates a virtual host, and returns its `max-queues`.
    fn create(table: &mut Table, name: &str) -> Option<u64> {
        apply(table, Command::PutVhost { name: name.into() });
        table.effective_vhost_limit(name, VhostLimit::MaxQueues)
    }

    #[test]
    fn first_match_applies_only_at_creation() {
        let table = &mut table_at(FeatureLevel::QUOTAS);
        assert_eq!(create(table, "team-old"), None);
        let defaults = json!([
            {"pattern": "^team-", "max-queues": 5},
            {"pattern": "^free-"},
            {"max-queues": 9, "max-publish-rate": 7},
        ]);
        set_defaults(table, &defaults);
        let limits = ["team-old", "team-a", "free-a", "other"].map(|name| create(table, name));
        assert_eq!(limits, [None, Some(5), None, Some(9)]);
        let rate = |name| table.effective_vhost_limit(name, VhostLimit::MaxPublishRate);
        assert_eq!([rate("team-a"), rate("other")], [None, Some(7)]);
        set_defaults(table, &json!([{"max-queues": 1}]));
        let limits = ["team-a", "team-b"].map(|name| create(table, name));
        assert_eq!(limits, [Some(5), Some(1)]);
    }

    #[test]
    fn earlier_level_and_invalid_value_give_no_limits() {
        let old = &mut table_at(FeatureLevel::OLDEST_SERVED);
        set_defaults(old, &json!([{"max-queues": 1}]));
        assert_eq!(create(old, "a"), None);
        let table = &mut table_at(FeatureLevel::QUOTAS);
        set_defaults(table, &json!([{"max-queues": 1}, 3]));
        assert_eq!(create(table, "a"), None);
    }

    #[test]
    fn refused_import_leaves_no_default_limits() {
        let table = &mut table_at(FeatureLevel::QUOTAS);
        set_defaults(table, &json!([{"max-queues": 1}]));
        let before = table.digest();
        let refused = Definition::VhostLimit {
            vhost: "missing".into(),
            limit: VhostLimit::MaxQueues,
            value: None,
        };
        let definitions = vec![Definition::Vhost { name: "a".into() }, refused];
        let outcome = apply(table, Command::Import { definitions });
        assert!(matches!(outcome, CommandOutcome::Refused(_)));
        assert_eq!(table.digest(), before);
    }

    #[test]
    fn mistakes_are_named() {
        for (value, expected) in [
            (json!({"max-queues": 1}), "expected a list"),
            (json!([{}, 1]), "entry 2: expected an object"),
            (json!([{"max-channels": 1}]), "'max-channels' is not"),
            (json!([{"pattern": "("}]), "invalid pattern"),
            (json!([{"pattern": 1}]), "must be a string"),
            (json!([{"max-queues": 1.5}]), "must be an integer"),
            (json!([{"max-publish-rate": 0}]), "at least 1"),
            (json!(vec![json!({}); 101]), "101 entries"),
        ] {
            let error = DefaultLimits::parse(&value).unwrap_err();
            assert!(error.contains(expected), "{value}: {error}");
        }
    }
}
