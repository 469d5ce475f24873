//! The names of direct reply-to, which all protocols share.

/// The name of the direct reply-to pseudo-queue. An address consists of this name, a dot, and a
/// suffix chosen by the host.
pub const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// Returns whether `name` has the syntax of a direct reply-to address.
pub fn is_reply_address(name: &str) -> bool {
    name.strip_prefix(REPLY_TO)
        .is_some_and(|rest| rest.starts_with('.'))
}
