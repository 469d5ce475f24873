//! Reports that the node continues an interrupted `definitions apply`.
//!
//! The node finishes an apply whether or not its client waits, so a signal stops only this process.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use warren_api_types::changes::RoutingHistory;
use warren_api_types::plan::DefinitionsPlan;

use crate::client::{Client, Method, Request};
use crate::failure::Failure;
use crate::output::{cell_of, write_status};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time in which an undo can still save the queues is short.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `apply`, which sends `plan` to the node. A signal ends the process after an explanation.
pub(super) fn explaining<T>(
    client: &Client,
    plan: &DefinitionsPlan,
    apply: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let received = Arc::new(AtomicUsize::new(0));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_usize(signal, received.clone(), signal as usize)
            .map_err(|error| Failure::Input(format!("failed to handle signals: {error}")))?;
    }
    let (working, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            loop {
                // The signal may itself end the request, so it is checked once more afterwards.
                let has_ended =
                    ended.recv_timeout(POLL_INTERVAL) != Err(mpsc::RecvTimeoutError::Timeout);
                if let signal @ 1.. = received.load(Ordering::Relaxed) {
                    explain(client, plan);
                    // A shell stops its script only if the command dies of the signal.
                    let _ = signal_hook::low_level::emulate_default_handler(signal as i32);
                }
                if has_ended {
                    return;
                }
            }
        });
        let result = apply();
        drop(working);
        result
    })
}

fn explain(client: &Client, plan: &DefinitionsPlan) {
    let pruned = plan.pruned.iter().find(|store| store.kind == "queue");
    write_status(match pruned {
        Some(_) => {
            "interrupted: the apply continues on the node, which deletes the pruned queues once publishes in flight have settled"
        }
        None => "interrupted: the apply continues on the node, if the node has received it",
    });
    let change = pruned.and_then(|queue| change_that_pruned(client, &plan.vhost, &queue.name));
    write_status(&match change {
        Some(id) => format!("to keep them, undo change {id} at once: warrenctl routing undo {id}"),
        None => format!(
            "to reverse it, find the change of vhost '{}' with `warrenctl routing history`, and use `warrenctl routing undo`",
            cell_of(&plan.vhost)
        ),
    });
}

/// Returns the queue's last change, if that is an apply that pruned it. Only administrators can read it.
fn change_that_pruned(client: &Client, vhost: &str, queue: &str) -> Option<u64> {
    let history = client.send_typed::<RoutingHistory>(&Request {
        query: &[("vhost", vhost), ("queue", queue), ("limit", "1")],
        timeout: Some(LOOKUP_TIMEOUT),
        ..Request::new(Method::Get, "/api/routing/history")
    });
    let change = history.ok()?.body.changes.pop()?;
    let mut causes = change.objects.iter().map(|object| object.cause.as_deref());
    causes
        .any(|cause| cause == Some("pruned"))
        .then_some(change.id)
}
