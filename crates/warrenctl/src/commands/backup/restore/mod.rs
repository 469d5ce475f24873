//! `warrenctl backup restore`.
//!
//! Every step can be repeated, and the cluster records each queue's progress under an id that
//! depends only on the backup and the options. Repeating the command therefore continues it.

pub(super) mod abort;
mod api;
mod definitions;
mod expiry;
mod plan;
mod source;
mod upload;

use warren_api_types::definitions::ImportReport;
use warren_api_types::restore::RestoreState;

use super::Selection;
use crate::commands::Context;
use crate::commands::definitions::format_without_effect;
use crate::commands::follow::Stop;
use crate::failure::Failure;
use crate::output;
use api::{RestoreApi, Step};
use definitions::{Importer, Stage};
use plan::Plan;
use source::{Source, describe_queue};

/// Arguments of `backup restore`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    selection: Selection,
    /// Restore the queue under another name, without bindings.
    #[arg(long = "as", value_name = "NAME", requires = "queue")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// Add the messages to queues that are in use.
    #[arg(long)]
    append: bool,
    /// Count TTLs and retention from now instead of from the original arrival.
    #[arg(long)]
    restart_ttl: bool,
    /// Show the conflicts, the changes and the messages that would expire, without restoring.
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let source = Source::open(options, context.quiet)?;
    let flags = [
        ("append", options.append),
        ("restart_ttl", options.restart_ttl),
    ];
    let flags: Vec<_> = flags
        .iter()
        .filter(|flag| flag.1)
        .map(|flag| (flag.0, "true"))
        .collect();
    let api = RestoreApi::new(context, source.restore_id(&flags), flags);
    let importer = Importer::new(&source, &api)?;
    let plan = context.with_progress("checking the cluster", || {
        Plan::new(&source, &api, &importer)
    })?;
    if options.dry_run {
        let expired = expiry::count(&source, &api, options.restart_ttl, context.quiet)?;
        return plan.print_dry_run(context, expired);
    }
    context.confirm(&format!("Restore {}", plan.summary()))?;
    let mut restore = Restore {
        context,
        source: &source,
        api: &api,
        importer,
        report: ImportReport::default(),
    };
    restore.load_queues(&plan).map_err(advise_repeat)?;
    let own_user = restore.import_rest(&plan).map_err(advise_repeat)?;
    let notes = format_without_effect(&restore.report);
    if !notes.is_empty() {
        context.print_status(&format!("not in effect:\n{}", notes.trim_end()));
    }
    // Once the progress is cleared, repeating the command would load everything again. It must
    // therefore report its result first, and then must not look as if it had failed.
    let _ignored = Stop::on_signal()?;
    plan.print_result(context)?;
    restore.end(own_user.as_deref())
}

/// The steps that change the cluster.
struct Restore<'a> {
    context: &'a Context,
    source: &'a Source,
    api: &'a RestoreApi<'a>,
    importer: Importer<'a>,
    report: ImportReport,
}

impl Restore<'_> {
    fn load_queues(&mut self, plan: &Plan) -> Result<(), Failure> {
        if plan.is_loaded {
            return Ok(());
        }
        self.import(&[Stage::Vhosts, Stage::Policies])?;
        let targets = plan.begin(self.source, self.api, || self.import(&[Stage::Objects]))?;
        // An earlier binding could let a publish into a queue before the restore has claimed it. A
        // later one would receive its exchange's restored history for a second time.
        self.import(&[Stage::Bindings])?;
        upload::run(self.source, self.api, &targets, self.context.quiet)?;
        self.finish()
    }

    /// Puts the queues in service.
    fn finish(&self) -> Result<(), Failure> {
        let targets = self.api.check_all(&self.source.queues)?.queues;
        for (queue, target) in self.source.queues.iter().zip(targets) {
            let problem = match target.state {
                RestoreState::Loaded => continue,
                RestoreState::Loading if target.messages == queue.messages => continue,
                // A forced recovery of a shard can lose messages that it had accepted.
                RestoreState::Loading => format!(
                    "has received only {} of {} messages; move any messages of clients elsewhere, delete it, and repeat the command",
                    target.messages, queue.messages
                ),
                RestoreState::Missing | RestoreState::Untouched if queue.messages == 0 => continue,
                RestoreState::Missing | RestoreState::Untouched => {
                    "is not being restored: it was deleted, or another command has completed or aborted the restore".to_owned()
                }
            };
            return Err(Failure::Data(format!(
                "{} {problem}",
                describe_queue(&queue.info)
            )));
        }
        self.api.send_pages(Step::Finish, &self.source.queues, None)
    }

    /// Imports the remaining definitions. A change of the operator's own user may end the access to
    /// the cluster, so it is returned for the last request.
    fn import_rest(&mut self, plan: &Plan) -> Result<Option<String>, Failure> {
        let user = self.context.client.user();
        let own_user = match plan.changes_user(user) {
            true => Some(self.importer.withhold_user(user)?),
            false => None,
        };
        self.import(&[Stage::Parameters, Stage::Users, Stage::Permissions])?;
        Ok(own_user)
    }

    /// Imports the operator's own user, and clears the progress.
    fn end(&self, own_user: Option<&str>) -> Result<(), Failure> {
        let ended = (self.api).send_pages(Step::End, &self.source.queues, own_user);
        let failure = match ended {
            Ok(()) | Err(Failure::Data(_)) => return ended,
            Err(failure) => failure,
        };
        // The progress may be gone, so a failure must not make a script append everything again.
        output::write_status(&format!(
            "warning: all messages are restored, but the last request failed: {failure}; if `warrenctl doctor` reports the restore, repeat the command"
        ));
        if own_user.is_some() {
            let user = self.context.client.user();
            output::write_status(&format!(
                "warning: user '{user}' may still have the previous password and tags"
            ));
        }
        Ok(())
    }

    fn import(&mut self, stages: &[Stage]) -> Result<(), Failure> {
        self.context.with_progress("importing definitions", || {
            (stages.iter()).try_for_each(|stage| self.importer.import(*stage, &mut self.report))
        })
    }
}

fn advise_repeat(failure: Failure) -> Failure {
    if let Failure::Unavailable(reason) = failure {
        return Failure::Unavailable(format!(
            "the restore is incomplete; repeat the command to continue it: {reason}"
        ));
    }
    failure
}
