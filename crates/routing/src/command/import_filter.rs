//! Selects the definitions of an import that have an effect, so that only those are logged.

use crate::changes::proposed::to_record;
use crate::{ImportEffect, Table};
use std::collections::BTreeSet;
use warren_model::Definition;

/// Decides on the definitions of one import, in their order.
#[derive(Debug, Default)]
pub struct ImportFilter {
    /// The keys of the records that an earlier definition changes. A later one may change them back.
    changed: BTreeSet<Vec<u8>>,
}

impl ImportFilter {
    /// Returns whether the import needs `definition`.
    pub fn keeps(&mut self, table: &Table, definition: &Definition) -> bool {
        let differs = table.import_effect(definition) != ImportEffect::Unchanged;
        if let Definition::Binding(binding) = definition {
            // The importer waits until its bindings are live.
            return differs || table.awaits_replay(binding);
        }
        if let Definition::Queue(_) | Definition::Exchange(_) = definition {
            return differs;
        }
        // The import gives a new virtual host its default limits, which this may have to clear.
        if let Definition::VhostLimit { vhost, .. } = definition
            && !table.vhost_exists(vhost)
            && table.default_limits_for(vhost).is_some()
        {
            return true;
        }
        // The effect of an author or an update depends on earlier definitions.
        let Some((key, _)) = to_record(definition) else {
            return true;
        };
        if differs {
            self.changed.insert(key);
            return true;
        }
        self.changed.contains(&key)
    }
}
