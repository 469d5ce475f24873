//! `warrenctl backup abort`: ends a restore that cannot be repeated, without deleting its queue.

use warren_backup::{Frame, QueueInfo, QueueKind, QueueNumber};
use warren_model::mqtt::Store;

use super::api::{RestoreApi, Step};
use super::source::describe_queue;
use crate::commands::Context;
use crate::failure::Failure;

/// Arguments of `backup abort`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The queue or stream.
    #[arg(required_unless_present = "retained")]
    name: Option<String>,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// NAME is an exchange whose history is being restored.
    #[arg(long)]
    exchange: bool,
    /// Abort the restore of the virtual host's retained MQTT messages.
    #[arg(long, conflicts_with_all = ["name", "exchange"])]
    retained: bool,
}

/// Ends whichever restore is loading the queue.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let kind = if options.exchange {
        QueueKind::History
    } else if options.retained {
        QueueKind::Retained
    } else {
        QueueKind::Queue
    };
    let name = options.name.as_deref().unwrap_or(Store::Retained.name());
    let queue = QueueInfo::new(QueueNumber(0), options.vhost.clone(), name.to_owned(), kind);
    let (description, mut body) = (describe_queue(&queue), Vec::new());
    context.confirm(&format!(
        "Abort the restore of {description}, so that it cannot be continued"
    ))?;
    Frame::Queue(queue).encode(&mut body);
    RestoreApi::new(context, String::new(), Vec::new()).send_frames(Step::Abort, false, &body)?;
    context.print_status(&format!("aborted the restore of {description}"));
    Ok(())
}
