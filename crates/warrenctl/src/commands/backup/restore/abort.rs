//! `warrenctl backup abort`: ends a restore that cannot be repeated, without deleting its queue.

use warren_backup::{Frame, QueueInfo, QueueKind, QueueNumber};

use super::api::{RestoreApi, Step};
use super::source::describe_queue;
use crate::commands::Context;
use crate::failure::Failure;

/// Arguments of `backup abort`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The queue or stream.
    name: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// NAME is an exchange whose history is being restored.
    #[arg(long)]
    exchange: bool,
}

/// Ends whichever restore is loading the queue.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let kind = if options.exchange {
        QueueKind::History
    } else {
        QueueKind::Queue
    };
    let queue = QueueInfo::new(
        QueueNumber(0),
        options.vhost.clone(),
        options.name.clone(),
        kind,
    );
    let (description, mut body) = (describe_queue(&queue), Vec::new());
    context.confirm(&format!(
        "Abort the restore of {description}, so that it cannot be continued"
    ))?;
    Frame::Queue(queue).encode(&mut body);
    RestoreApi::new(context, String::new(), Vec::new()).send_frames(Step::Abort, &body)?;
    context.print_status(&format!("aborted the restore of {description}"));
    Ok(())
}
