//! `warrenctl ring recover`: restarts a lost shard from a surviving replica.

use std::time::Duration;

use warren_api_types::ring::{ShardRecovery, ShardState};

use crate::client::{Method, Request};
use crate::commands::{Context, cluster};
use crate::failure::Failure;
use crate::{output, units};

/// The node may wait for an election, or until a failed peer is marked down.
const PLAN_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `ring recover`.
#[derive(Debug, clap::Args)]
pub struct Recover {
    /// Number of the shard.
    shard: u16,
    /// Only show the surviving replica and what may be lost.
    #[arg(long)]
    dry_run: bool,
    /// Maximum time to wait for the shard's leader and replicas.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = units::duration)]
    timeout: Duration,
}

/// Runs `ring recover`.
pub fn run(context: &Context, options: &Recover) -> Result<(), Failure> {
    let shard = options.shard;
    let path = format!("/api/ring/shards/{shard}/recovery");
    let plan = context.client.send_typed::<ShardRecovery>(&Request {
        timeout: Some(PLAN_TIMEOUT),
        ..Request::new(Method::Get, &path)
    })?;
    context.print_text(&plan.json, || describe(&plan))?;
    if options.dry_run {
        return Ok(());
    }
    context.confirm(&format!("Recover shard {shard}"))?;
    let done = context
        .client
        .send_typed::<ShardRecovery>(&Request::new(Method::Post, &path))?;
    let survivor = output::cell_of(&done.survivor);
    context.print_status(&format!("recovering shard {shard} from {survivor}"));
    let goal = format!("shard {shard} has a leader and all its replicas");
    cluster::poll_until(context, options.timeout, &goal, || {
        let ring = cluster::fetch_ring(context)?;
        let mut shards = ring.placements.iter();
        let state = shards
            .find(|each| each.shard == shard)
            .map(|each| each.state);
        Ok(match state {
            Some(ShardState::Running) => None,
            Some(ShardState::Degraded) => {
                Some(format!("shard {shard} serves its queues; copying replicas"))
            }
            Some(_) | None => Some(format!("shard {shard} has no leader yet")),
        })
    })
}

/// Explains a recovery plan.
fn describe(plan: &ShardRecovery) -> String {
    let summary = format!(
        "Shard {} has lost {}. It continues from the replica on {}, whose log ends at entry {}, and keeps its {}.",
        plan.shard,
        output::count(plan.lost_voters.len(), "replica"),
        output::cell_of(&plan.survivor),
        plan.last_index,
        output::count(plan.queues as usize, "queue"),
    );
    let loss = match plan.complete {
        true => "That replica has every confirmed message.",
        false => {
            "Messages that were confirmed without that replica are lost, and messages that were acknowledged without it are delivered again."
        }
    };
    let effects = "All other replicas are discarded; a former node that returns quarantines its data. Connections that have used the shard's queues are closed.";
    let paragraphs = [summary.as_str(), loss, effects].map(|text| output::wrap("", text) + "\n");
    paragraphs.concat()
}
