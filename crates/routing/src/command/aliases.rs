//! Translates LavinMQ's spellings in a declaration into Warren's own.
//!
//! The node that receives a declaration translates it before it checks permissions or proposes it.
//! An alias stays in the arguments, and the argument that takes effect is added beside it.
//!
//! Invariant: `apply` and `restore` never read an alias. Earlier releases stored aliases without
//! acting on them, so their objects keep their behaviour, and every release builds the same table
//! from a log. The redeclaration of such an object is not translated, and stays equivalent.

use crate::arguments::{as_name, with_text, without};
use crate::exchange::Matcher;
use crate::policy::queue_arguments::TYPE;
use crate::table::Table;
use crate::{DELAYED, DELAYED_TYPE};
use warren_amqp091::{Table as FieldTable, Value};
use warren_model::command::{DeclareExchange, DeclareQueue};

/// LavinMQ's argument that makes an exchange of any type delay messages. Its exports also use this
/// as the type of such an exchange.
pub const DELAYED_ALIAS: &str = "x-delayed-exchange";

/// Another name for an argument whose value names a header or an exchange.
#[derive(Clone, Copy, Debug)]
pub struct ArgumentAlias {
    /// LavinMQ's name.
    pub alias: &'static str,
    /// The argument that takes effect.
    pub native: &'static str,
}

const HASH_HEADER: ArgumentAlias = ArgumentAlias {
    alias: "x-hash-on",
    native: "hash-header",
};
pub(crate) const ALTERNATE: ArgumentAlias = ArgumentAlias {
    alias: "x-alternate-exchange",
    native: "alternate-exchange",
};
pub(crate) const KEY_HEADER: ArgumentAlias = ArgumentAlias {
    alias: "x-deduplication-header",
    native: "x-deduplicate-by",
};

/// All aliases other than [`DELAYED_ALIAS`].
pub const ARGUMENT_ALIASES: [ArgumentAlias; 3] = [HASH_HEADER, ALTERNATE, KEY_HEADER];

impl Table {
    /// Translates the aliases in the declaration of an exchange.
    pub fn translate_exchange(&self, declare: &mut DeclareExchange) {
        let existing = self.exchange(&declare.vhost, &declare.name);
        let stored = existing.map(|exchange| exchange.arguments);
        if declare.kind == DELAYED_ALIAS {
            DELAYED.clone_into(&mut declare.kind);
        }
        if hashes_routing_key(declare) {
            HASH_HEADER.translate(&mut declare.arguments, stored);
        }
        ALTERNATE.translate(&mut declare.arguments, stored);
        if has_untranslated_delay(declare)
            && existing.is_none_or(|exchange| exchange.kind == DELAYED)
        {
            declare.arguments = with_text(&declare.arguments, DELAYED_TYPE, &declare.kind);
            DELAYED.clone_into(&mut declare.kind);
        }
    }

    /// Translates the aliases in the declaration of a queue, and removes `x-queue-type: undefined`,
    /// which RabbitMQ treats as no type.
    pub fn translate_queue(&self, declare: &mut DeclareQueue) {
        if argument(&declare.arguments, TYPE) == Some(Value::LongStr(b"undefined")) {
            declare.arguments = without(&declare.arguments, TYPE).into_bytes();
        }
        let existing = self.queue(&declare.vhost, &declare.name);
        KEY_HEADER.translate(
            &mut declare.arguments,
            existing.map(|queue| queue.arguments),
        );
    }
}

impl ArgumentAlias {
    /// Adds the native argument, unless the object exists with `stored` arguments that lack it.
    fn translate(self, arguments: &mut Vec<u8>, stored: Option<&[u8]>) {
        if let Some(name) = self.untranslated(arguments)
            && stored.is_none_or(|stored| argument(stored, self.native).is_some())
        {
            *arguments = with_text(arguments, self.native, name);
        }
    }

    /// Returns the value of the alias if it is valid and the native argument is absent.
    pub(crate) fn untranslated(self, arguments: &[u8]) -> Option<&str> {
        as_name(&argument(arguments, self.alias)?)
            .filter(|_| argument(arguments, self.native).is_none())
    }
}

fn has_untranslated_delay(declare: &DeclareExchange) -> bool {
    argument(&declare.arguments, DELAYED_ALIAS) == Some(Value::Bool(true))
        && declare.kind != DELAYED
        && Matcher::is_known(&declare.kind)
}

fn hashes_routing_key(declare: &DeclareExchange) -> bool {
    let get = |name| argument(&declare.arguments, name);
    let kind = match declare.kind.as_str() {
        DELAYED => get(DELAYED_TYPE).and_then(|kind| as_name(&kind)),
        kind => Some(kind),
    };
    kind == Some("x-consistent-hash") && get("hash-header").or(get("hash-property")).is_none()
}

pub(crate) fn argument<'a>(arguments: &'a [u8], name: &str) -> Option<Value<'a>> {
    FieldTable::parse(arguments).ok()?.get(name)
}
