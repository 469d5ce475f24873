//! `warrenctl backup restore`.
//!
//! Every step can be repeated, and the cluster records each queue's progress under an id that
//! depends only on the backup and the options. Repeating the command therefore continues it.

pub(super) mod abort;
mod api;
mod byte_limits;
mod claims;
mod conflicts;
mod definitions;
mod forecast;
mod live_routes;
mod object;
mod original_ttls;
mod partitions;
mod plan;
mod queue_row;
mod report;
mod settings;
mod source;
mod upload;

use warren_api_types::definitions::ImportReport;

use super::{STANDARD_STREAM, Selection};
use crate::commands::Context;
use crate::commands::definitions::{format_without_effect, warn_about_losses};
use crate::commands::follow::Stop;
use crate::failure::Failure;
use crate::output;
use api::{RestoreApi, Step};
use definitions::{Importer, Stage};
use forecast::Forecast;
use plan::Plan;
use report::Report;
use source::Source;

/// Arguments of `backup restore`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    selection: Selection,
    /// Restore the queue as an inert copy: without bindings, policies, limits, TTLs or dead-lettering.
    #[arg(long = "as", value_name = "NAME", requires = "queue")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// Add the messages to queues that are in use.
    #[arg(long)]
    append: bool,
    /// Count TTLs and retention from now instead of from the original arrival.
    #[arg(long)]
    restart_ttl: bool,
    /// Leave out the queues, streams, exchanges, bindings and policies that conflict, and restore the rest.
    #[arg(long)]
    skip_conflicts: bool,
    /// Also restore temporary queues, such as auto-delete ones, with their bindings and messages.
    #[arg(long)]
    include_temporary: bool,
    /// Show the conflicts, the changes and the messages that would expire or overflow, without restoring.
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    if options.selection.dir.as_os_str() == STANDARD_STREAM && !(context.yes || options.dry_run) {
        return Err(Failure::Usage(
            "standard input holds the archive, so it cannot confirm the restore; add --dry-run or --yes".to_owned(),
        ));
    }
    let mut source = Source::open(options, context.quiet)?;
    let flags = [
        ("append", options.append),
        ("restart_ttl", options.restart_ttl),
    ];
    let flags: Vec<_> = flags
        .iter()
        .filter(|flag| flag.1)
        .map(|flag| (flag.0, "true"))
        .collect();
    let mut api = RestoreApi::new(context, source.restore_id(&flags), flags);
    byte_limits::exempt_empty_vhosts(&source, &mut api)?;
    let make_plan = |source: &mut Source| {
        context.with_progress("checking the cluster", || Plan::new(source, &api, options))
    };
    let mut plan = make_plan(&mut source)?;
    plan.forecast.warn();
    let report = Report::new(&source, &plan);
    let (summary, preview) = (report.summary(), report.preview(options.append));
    if options.dry_run {
        return context.print_text(&report.to_json(), || {
            format!("would restore {summary}\n{preview}")
        });
    }
    warn_about_losses(&plan.definitions);
    if !context.yes {
        context.confirm(&format!("{preview}Restore {summary}"))?;
        // Clients have continued while the prompt waited.
        plan = make_plan(&mut source)?;
    }
    let restore = Restore {
        context,
        source: &source,
        api: &api,
        importer: Importer::new(&source, &api)?,
        report: ImportReport::default(),
    };
    restore.run(plan, options)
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
    fn run(mut self, mut plan: Plan, options: &Options) -> Result<(), Failure> {
        self.load_queues(&plan).map_err(advise_repeat)?;
        if plan.forecast.depends_on_time() && !plan.is_loaded {
            let forecast = || Forecast::new(self.source, self.api, options);
            plan.forecast = self
                .context
                .with_progress("counting expired messages", forecast)
                .map_err(advise_repeat)?;
        }
        let own_user = self.import_rest(&plan).map_err(advise_repeat)?;
        let notes = format_without_effect(&self.report);
        if !notes.is_empty() {
            self.context
                .print_status(&format!("not in effect:\n{}", notes.trim_end()));
        }
        // Once the progress is cleared, repeating the command would load everything again. It must
        // therefore report its result first, and then must not look as if it had failed.
        let _ignored = Stop::on_signal()?;
        let report = Report::new(self.source, &plan);
        self.context
            .print_text(&report.to_json(), || report.result())?;
        self.end(&plan, own_user.as_deref())
    }

    fn load_queues(&mut self, plan: &Plan) -> Result<(), Failure> {
        if plan.is_loaded {
            return Ok(());
        }
        self.check_again(Stage::Policies, "nothing was restored")?;
        if !plan.abandoned.queues.is_empty() {
            self.api
                .send_pages(Step::Abort, &plan.abandoned.queues, None)?;
        }
        self.import(&[Stage::Vhosts, Stage::Policies])?;
        let claims = plan
            .loads
            .begin(self.api, || self.import(&[Stage::Objects]))?;
        self.load_states(plan)?;
        // An earlier binding could let a publish into a queue before the restore has claimed it. A
        // later one would receive its exchange's restored history for a second time.
        self.import(&[Stage::Bindings])?;
        upload::run(
            self.source,
            self.api,
            &claims,
            plan.upload_bytes,
            self.context.quiet,
        )?;
        claims.finish(self.api)
    }

    /// Fails if live queues have grown since the plan, so that a stage would now drop their messages.
    fn check_again(&self, stage: Stage, outcome: &str) -> Result<(), Failure> {
        let dry_run = self.importer.dry_run(&[stage])?;
        match &conflicts::destructive(self.source, &self.importer, stage, &dry_run)?[..] {
            [] => Ok(()),
            found => Err(conflicts::failure(outcome, found)),
        }
    }

    /// Restores the queues without messages in a short restore of their own, so that they do not wait
    /// for the others. Repeating it is harmless.
    fn load_states(&self, plan: &Plan) -> Result<(), Failure> {
        let api = self
            .api
            .appending(self.source.restore_id(&[("only_state", "true")]));
        let claims = plan.state_loads.begin_available(&api)?;
        if claims.queues.is_empty() {
            return Ok(());
        }
        upload::run(self.source, &api, &claims, plan.upload_bytes, true)?;
        api.send_pages(Step::Finish, &claims.queues, None)?;
        api.send_pages(Step::End, &claims.queues, None)
    }

    /// Imports the remaining definitions. A change of the operator's own user may end the access to
    /// the cluster, so it is returned for the last request.
    fn import_rest(&mut self, plan: &Plan) -> Result<Option<String>, Failure> {
        let user = self.context.client.user();
        let own_user = match plan.changes_user(user) {
            true => Some(self.importer.withhold_user(user)?),
            false => None,
        };
        self.check_again(
            Stage::Parameters,
            "the messages were restored, but not the parameters and users",
        )?;
        self.import(&[Stage::Parameters])?;
        self.importer.restore_link_progress()?;
        self.import(&[Stage::Users, Stage::Permissions])?;
        Ok(own_user)
    }

    /// Imports the operator's own user, and clears the progress.
    fn end(&self, plan: &Plan, own_user: Option<&str>) -> Result<(), Failure> {
        let ended = self.api.send_pages(Step::End, &plan.loads.queues, own_user);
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
            stages
                .iter()
                .try_for_each(|stage| self.importer.import(*stage, &mut self.report))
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
