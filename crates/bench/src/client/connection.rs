//! Connection helpers: login, conversion of names to short strings, and detection of a close or
//! consumer cancel from the broker.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use warren_amqp091::{Method, ShortStr};
use warren_amqp091_client::{CHANNEL, Closed, Connection, Login};

use crate::client::target::Target;

/// Timeout for a reply from the broker.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Connects and opens the virtual host and one channel. `name` is the connection name that the
/// broker displays.
///
/// # Errors
/// Fails if the broker is unreachable, rejects the connection or times out.
pub fn open(target: &Target, name: &str) -> Result<Connection> {
    // Heartbeats stay disabled: a producer without confirms never reads, and every wait has a
    // timeout.
    let login = Login {
        user: target.user.as_bytes(),
        password: target.password.as_bytes(),
        vhost: short_str(&target.vhost)?,
        properties: &[("product", "warren-bench"), ("connection_name", name)],
        ..Login::guest()
    };
    Connection::open(target.address, login, REPLY_TIMEOUT)
        .with_context(|| format!("failed to connect to {}", target.label))
}

/// Fails if `method` closes the connection or the channel, or cancels a consumer.
pub fn ensure_not_closed(method: &Method<'_>) -> Result<()> {
    Closed::check(CHANNEL, method)?;
    if let Method::BasicCancel(cancel) = method {
        bail!(
            "the broker cancelled the consumer of queue number {}",
            cancel.consumer_tag.to_string_lossy()
        );
    }
    Ok(())
}

/// Converts `text` to an AMQP short string.
///
/// # Errors
/// Fails if `text` is longer than 255 bytes.
pub fn short_str(text: &str) -> Result<ShortStr<'_>> {
    ShortStr::new(text.as_bytes())
        .with_context(|| format!("{text}: longer than {} bytes", ShortStr::MAX))
}
