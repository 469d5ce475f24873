//! The MQTT workload. Each client plays one [`Role`], with its own topics and client ids in each round.

mod flow;
mod retained;
mod session;
mod takeover;
mod wills;
mod writers;

use super::WorkloadContext;
use super::rounds::Round;
use crate::client::mqtt::{Connect, MqttClient, Version};
use crate::invariants::Promise;

/// The part of MQTT that a client tests.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Role {
    Flow(Promise),
    Retained,
    Takeover,
    Wills,
    Writers,
}

impl Role {
    pub(crate) const ALL: [Self; 7] = [
        Self::Flow(Promise::ExactlyOnce),
        Self::Retained,
        Self::Flow(Promise::AtLeastOnce),
        Self::Wills,
        Self::Flow(Promise::NoLoss),
        Self::Takeover,
        Self::Writers,
    ];
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for number in 0.. {
        let Some(round) = Round::begin(ctx, number) else {
            return;
        };
        match ctx.mqtt_role {
            Role::Flow(promise) => flow::run(ctx, &round, promise).await,
            Role::Retained => retained::run(ctx, &round).await,
            Role::Takeover => takeover::run(ctx, &round).await,
            Role::Wills => wills::run(ctx, &round).await,
            Role::Writers => writers::run(ctx, &round).await,
        }
    }
}

/// Picks the version of a client.
pub(super) fn any_version(ctx: &mut WorkloadContext) -> Version {
    *ctx.pick(&[Version::V3, Version::V5, Version::V5])
}

/// Makes one attempt to connect to a node, and pauses if it fails.
pub(super) async fn connect(
    ctx: &mut WorkloadContext,
    node: usize,
    connect: &Connect,
) -> Option<MqttClient> {
    let limit = ctx.response_limit();
    let client = MqttClient::connect(&ctx.oracle, node, connect, limit).await;
    match &client {
        Ok(_) => ctx.cover_workload(),
        Err(_) => ctx.pause_before_retry().await,
    }
    client.ok()
}
