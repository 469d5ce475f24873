//! Waits until the selected node can be stopped without the loss of a quorum.

use std::time::{Duration, Instant};

use warren_api_types::cluster::StopTurn;

use super::{check, poll_with_advice};
use crate::client::{Method, Request};
use crate::commands::Context;
use crate::failure::Failure;
use crate::units;

const TURN_PATH: &str = "/api/cluster/stop-turn";
const CHECK_PATH: &str = "/api/health/checks/node-is-quorum-critical";
/// How long the node may fail to respond. A busy node gets another chance, but a hung one must not
/// delay its own restart for the whole timeout.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Arguments of `cluster prepare-stop`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Maximum time to wait.
    #[arg(long, default_value = "10m", value_name = "DURATION", value_parser = units::duration)]
    timeout: Duration,
}

/// Waits for the node's turn to stop.
pub fn prepare(context: &Context, options: &Options) -> Result<(), Failure> {
    let mut is_waiting = false;
    let result = wait(context, options.timeout, "the node can be stopped", || {
        let request = Request::new(Method::Post, TURN_PATH);
        let response = context.client.send_typed::<StopTurn>(&request);
        is_waiting = response.as_ref().is_ok_and(|turn| !turn.granted);
        let reason = response?.body.reason;
        Ok(is_waiting.then(|| reason.unwrap_or_default()))
    });
    if is_waiting {
        // The timeout is the error to report, and the request expires anyway.
        let _ = context.client.send(Method::Delete, TURN_PATH, None);
    }
    result
}

/// Waits until the node passes the quorum-critical check. Takes no turn, so it changes nothing.
pub fn await_not_critical(context: &Context, timeout: Duration) -> Result<(), Failure> {
    wait(context, timeout, "the node is not quorum-critical", || {
        let result = check::fetch::<()>(&context.client, CHECK_PATH)?;
        Ok((!result.is_ok()).then(|| result.reason.unwrap_or_default()))
    })
}

fn wait(
    context: &Context,
    timeout: Duration,
    goal: &str,
    mut find_obstacle: impl FnMut() -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    context.client.require_one_address()?;
    let mut responded_at = Instant::now();
    let advice = "see `warrenctl cluster status`";
    poll_with_advice(context, timeout, goal, advice, || match find_obstacle() {
        Err(Failure::Unavailable(reason)) if responded_at.elapsed() < SILENCE_MAX => {
            Ok(Some(reason))
        }
        other => {
            responded_at = Instant::now();
            other
        }
    })
}
