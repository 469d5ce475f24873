//! The option with which the commands that add stored messages to a queue may displace others.

use serde_json::Value;

/// Whether a full target queue may drop messages.
#[derive(Debug, clap::Args)]
pub struct LossConsent {
    /// Continue when a target queue is full, so that it drops its oldest messages.
    #[arg(long)]
    allow_loss: bool,
}

impl LossConsent {
    /// Adds the consent to a request body.
    pub(super) fn add_to(&self, mut body: Value) -> Value {
        if self.allow_loss {
            body["allow_loss"] = true.into();
        }
        body
    }
}
