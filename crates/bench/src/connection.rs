//! The benchmark's demands on a connection: its login, whole names, and no close or cancel.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use warren_client::{Closed, Connection, Login};
use warren_protocol::{Method, ShortStr};

use crate::target::Target;

/// How long an answer may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Connects, opens the virtual host and one channel. `name` is shown by the broker.
///
/// # Errors
/// If the broker cannot be reached, refuses, or does not answer in time.
pub fn open(target: &Target, name: &str) -> Result<Connection> {
    // No heartbeats: a producer without confirms does not read, and every wait has a deadline.
    let login = Login {
        user: target.user.as_bytes(),
        password: target.password.as_bytes(),
        vhost: short_str(&target.vhost)?,
        properties: &[("product", "warren-bench"), ("connection_name", name)],
        ..Login::guest()
    };
    Connection::open(target.address, login, REPLY_TIMEOUT)
        .with_context(|| format!("connecting to {}", target.label))
}

/// An error if the broker closes the connection or the channel, or cancels a consumer.
pub fn ensure_not_closed(method: &Method<'_>) -> Result<()> {
    Closed::check(method)?;
    if let Method::BasicCancel(cancel) = method {
        bail!(
            "the broker cancelled the consumer of queue number {}",
            cancel.consumer_tag.to_string_lossy()
        );
    }
    Ok(())
}

/// A short string for the wire.
///
/// # Errors
/// If it is longer than 255 bytes.
pub fn short_str(text: &str) -> Result<ShortStr<'_>> {
    ShortStr::new(text.as_bytes())
        .with_context(|| format!("{text}: longer than {} bytes", ShortStr::MAX))
}
