//! `warrenctl queue await-settled`: waits until the messages that are now in some queues, or on their
//! way to them, are finished.

use std::time::Duration;

use warren_api_types::queues::SettledStatus;

use crate::client::{Client, segment};
use crate::commands::{Context, cluster};
use crate::failure::Failure;
use crate::units;

/// Arguments of `queue await-settled`.
#[derive(Debug, clap::Args)]
pub struct AwaitSettled {
    /// Names of the queues.
    #[arg(required = true, value_name = "QUEUE")]
    queues: Vec<String>,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Maximum time to wait for the consumers, after the wait for publishes in flight.
    #[arg(long, default_value = "10m", value_name = "DURATION", value_parser = units::duration)]
    timeout: Duration,
}

struct AwaitedQueue<'a> {
    name: &'a str,
    path: String,
    /// The end of the queue at the first successful poll.
    mark: Option<String>,
}

/// Runs the command.
pub fn run(context: &Context, options: &AwaitSettled) -> Result<(), Failure> {
    let (vhost, mut queues) = (segment(&options.vhost), Vec::new());
    let mut in_flight = Duration::ZERO;
    for name in &options.queues {
        let queue = AwaitedQueue {
            name,
            path: format!("/api/queues/{vhost}/{}/settled", segment(name)),
            mark: None,
        };
        // This also reports a wrong name or a missing permission before the wait.
        let status = queue.status(&context.client)?;
        in_flight = in_flight.max(Duration::from_millis(status.publish_time_max_ms));
        queues.push(queue);
    }
    let seconds = in_flight.as_secs();
    context.print_status(&format!("waiting {seconds} s for publishes in flight"));
    std::thread::sleep(in_flight);
    let mut client = context.client.clone();
    cluster::poll_with_advice(
        context,
        options.timeout,
        "all earlier messages are finished",
        "`warrenctl queue show` tells whether a queue is paused, lacks consumers or has delayed messages",
        || poll_all(&mut client, &mut queues),
    )
}

/// Removes the settled queues, and returns what the first of the others is waiting for.
fn poll_all(
    client: &mut Client,
    queues: &mut Vec<AwaitedQueue<'_>>,
) -> Result<Option<String>, Failure> {
    let mut progress = None;
    for mut queue in std::mem::take(queues) {
        if let Some(obstacle) = queue.poll(client)? {
            progress.get_or_insert(format!("queue '{}': {obstacle}", queue.name));
            queues.push(queue);
        }
    }
    Ok(progress)
}

impl AwaitedQueue<'_> {
    /// Returns why the queue is not known to be settled.
    fn poll(&mut self, client: &mut Client) -> Result<Option<String>, Failure> {
        let status = match self.status(client) {
            // The mark outlasts a failover, and is valid on every node.
            Err(Failure::Unavailable(reason)) => {
                *client = client.reselecting();
                return Ok(Some(reason));
            }
            other => other?,
        };
        self.mark = Some(status.mark);
        Ok((!status.settled).then(|| format!("at most {} unfinished", status.unfinished_max)))
    }

    fn status(&self, client: &Client) -> Result<SettledStatus, Failure> {
        let mark = self.mark.as_deref().map(|mark| ("mark", mark));
        Ok(client.get_typed(&self.path, mark.as_slice())?.body)
    }
}
