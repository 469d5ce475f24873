//! `warrenctl backup extract`: writes one instant of a repository as an ordinary backup.
//!
//! The first pass folds the state of the chain's instants, and the second copies the live messages.
//! Earlier chains supply the queues that the chain never had. A failed pass removes the output.
//! The command never falls back to an older instant by itself.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use serde_json::json;
use warren_backup::repository::{
    Catalog, ChainId, ChainReader, InstantRef, RepositoryError, Store, check_instant,
};
use warren_backup::{
    BackupWriter, ChainError, DirectoryClaim, Extraction, Fold, FoldError, Frame, Holder, Manifest,
    Scope, WriteError,
};

use super::destination::Destination;
use super::time;
use crate::cli::Format;
use crate::commands::backup::progress::Progress;
use crate::commands::backup::{STANDARD_STREAM, verify};
use crate::commands::context::with_progress;
use crate::failure::Failure;
use crate::output::{self, count};

/// Clocks may differ by this much without a warning.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;
/// An instant that precedes `--at` by this much causes a warning.
const EARLY_MS_MIN: u64 = 60_000;

/// Options of `warrenctl backup extract`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    destination: Destination,
    /// A new or empty directory for the backup.
    #[arg(value_parser = PathBufValueParser::new().try_map(warren_backup::local_path))]
    dir: PathBuf,
    /// Take the newest instant not after this RFC 3339 time, or age such as 10m [default: the newest].
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Only this virtual host, without users and global parameters.
    #[arg(long)]
    vhost: Option<String>,
    /// Only this queue or stream, with its bindings and their exchanges.
    #[arg(long, requires = "vhost")]
    queue: Option<String>,
}

/// Why an extraction has failed.
enum ExtractError {
    /// The chain cannot be read from some instant on.
    Unusable(String),
    /// An earlier chain cannot be read from the instant with this sequence number on.
    UnusableHolder(ChainId, usize, String),
    Other(Failure),
}

/// Extracts and verifies a backup, and describes it.
pub fn run(options: &Options, format: Format, quiet: bool) -> Result<(), Failure> {
    if options.dir.as_os_str() == STANDARD_STREAM {
        return Err(Failure::Usage("`extract` needs a directory".to_owned()));
    }
    let parse = |text| time::parse_past(text, time::now_ms());
    let at_ms = options.at.as_deref().map(parse).transpose()?;
    let store = options.destination.open()?;
    let list = || options.destination.catalog(&store);
    let catalog = with_progress("listing the destination", quiet, list)?;
    let instant = select(&catalog, at_ms, &options.destination)?;

    let claim = DirectoryClaim::acquire(&options.dir)?;
    let extracted = extract(&store, &catalog, instant, options, quiet);
    let released = claim.release();
    let manifest = extracted?;
    released?;
    warn_of_choice(&catalog, instant, at_ms, &manifest);
    describe(instant, &options.dir, &manifest, format)?;
    require_every_queue(&manifest)
}

/// Like `create`, keeps a backup that lacks some queues' messages, but fails so that a script notices.
/// Stale contents pass, because they are the last that the follower could get.
fn require_every_queue(manifest: &Manifest) -> Result<(), Failure> {
    let missing = manifest.missing_queues.iter();
    match missing.filter(|queue| queue.as_of_ms.is_none()).count() {
        0 => Ok(()),
        queues => Err(Failure::Unavailable(format!(
            "the backup was extracted without the messages of {}; no readable instant has them, so restore it for the rest",
            count(queues, "queue")
        ))),
    }
}

fn select<'a>(
    catalog: &'a Catalog,
    at_ms: Option<u64>,
    destination: &Destination,
) -> Result<InstantRef<'a>, Failure> {
    let selected = catalog.newest(|at| at_ms.is_none_or(|limit| at.name.time_ms <= limit));
    selected.ok_or_else(|| {
        let oldest_ms = catalog.instants().map(|at| at.name.time_ms).min();
        Failure::Data(match at_ms.zip(oldest_ms) {
            Some((at_ms, oldest_ms)) => format!(
                "{destination} has no instant at or before {}; the oldest is {}",
                time::format(at_ms),
                time::format(oldest_ms)
            ),
            None => format!("{destination} has no instant"),
        })
    })
}

/// Starts over without the damaged end of an earlier chain, so that it affects only that chain's queues.
fn extract(
    store: &dyn Store,
    catalog: &Catalog,
    instant: InstantRef<'_>,
    options: &Options,
    quiet: bool,
) -> Result<Manifest, Failure> {
    let own = instant.chain.id();
    let mut earlier = catalog.possible_holders(own, instant.name.time_ms);
    earlier.retain(|at| at.chain.id() != own);
    loop {
        let mut reader = ChainReader::new(store, instant);
        match attempt(store, &mut reader, instant, earlier.clone(), options, quiet) {
            Ok(manifest) => return Ok(manifest),
            Err(ExtractError::Other(failure)) => return Err(failure),
            Err(ExtractError::UnusableHolder(id, failed, cause)) => {
                warn_of_holder(&cause);
                earlier = Vec::from_iter(earlier.into_iter().filter_map(|at| {
                    match *at.chain.id() == id {
                        true => at.chain.instant_before(failed),
                        false => Some(at),
                    }
                }));
            }
            Err(ExtractError::Unusable(cause)) => {
                let usable = alternative(store, instant, reader.position()).map(time::format);
                return Err(Failure::Data(match usable {
                    Some(time) => {
                        format!("{cause}; for the newest usable instant, use --at {time}")
                    }
                    None => cause,
                }));
            }
        }
    }
}

fn attempt<'a>(
    store: &'a dyn Store,
    reader: &mut ChainReader<'_>,
    instant: InstantRef<'_>,
    earlier: Vec<InstantRef<'a>>,
    options: &Options,
    quiet: bool,
) -> Result<Manifest, ExtractError> {
    let instants = instant.name.sequence as u64 + 1;
    let mut progress = Progress::new("reading", instants, quiet).of("instants");
    progress.update(0);
    let mut fold = Fold::read(reader, |sequence| progress.update(sequence as u64))?;
    let scope = Scope {
        vhost: options.vhost.clone(),
        queue: options.queue.clone(),
    };
    let search = || fold.find_holders(&scope, store, earlier);
    let holders = with_progress("searching earlier chains for missing queues", quiet, search)?;
    for (_, cause) in &holders.damaged {
        warn_of_holder(cause);
    }
    let extraction = fold.select(&scope)?;
    let header = extraction.header();
    let mut progress = Progress::new("copying", header.expected_messages, quiet);
    let mut writer = BackupWriter::new(&options.dir, header, scope);
    let verified = copy(reader, extraction, &mut writer, &mut progress).and_then(|()| {
        for holder in holders.found {
            copy_held(holder, &mut writer, &mut progress)?;
        }
        writer.finish()?;
        verify::open_verified(&options.dir, quiet).map_err(ExtractError::Other)?;
        Ok(writer.manifest().clone())
    });
    if verified.is_err() {
        writer.discard()?;
    }
    verified
}

fn copy_held(
    mut holder: Holder<'_>,
    writer: &mut BackupWriter<'_>,
    progress: &mut Progress,
) -> Result<(), ExtractError> {
    let extraction = holder.fold.select(&Scope::default())?;
    // A chain begins in this section without naming it.
    writer.write(&Frame::Section(0))?;
    copy(&mut holder.reader, extraction, writer, progress).map_err(|error| match error {
        ExtractError::Unusable(cause) => {
            let id = holder.instant.chain.id().clone();
            ExtractError::UnusableHolder(id, holder.reader.position(), cause)
        }
        ExtractError::UnusableHolder(..) | ExtractError::Other(_) => error,
    })
}

fn copy(
    reader: &mut ChainReader<'_>,
    mut extraction: Extraction,
    writer: &mut BackupWriter<'_>,
    progress: &mut Progress,
) -> Result<(), ExtractError> {
    for frame in extraction.state_frames() {
        writer.write(&frame)?;
    }
    let mut current = None;
    reader.read_whole::<ExtractError>(&extraction.instants(), |sequence, bytes| {
        if current.replace(sequence) != Some(sequence) {
            extraction.begin(sequence);
        }
        progress.update(writer.manifest().messages);
        let frames = extraction.push(bytes)?;
        Ok(frames.iter().try_for_each(|frame| writer.write(frame))?)
    })?;
    Ok(extraction.finish()?)
}

fn warn_of_holder(cause: &str) {
    output::write_status(&format!(
        "warning: an earlier chain may have newer contents of the missing queues, but {cause}"
    ));
}

/// Returns the time of the best instant that remains if `wanted`'s chain is unusable from the sequence
/// number `failed` on. It lists the repository again, because the chain may have expired meanwhile.
fn alternative(store: &dyn Store, wanted: InstantRef<'_>, failed: usize) -> Option<u64> {
    let catalog = Catalog::new(store.list().ok()?);
    let is_usable = |at: &InstantRef<'_>| {
        at.is_usable() && (at.chain.id() != wanted.chain.id() || at.name.sequence < failed)
    };
    let earlier = catalog.newest(|at| is_usable(at) && at.name.time_ms <= wanted.name.time_ms);
    let best = earlier.or_else(|| catalog.newest(is_usable))?;
    // With a wrong key, no other instant helps.
    check_instant(store, best).ok().map(|()| best.name.time_ms)
}

/// Points to a better instant, if there may be one.
fn warn_of_choice(
    catalog: &Catalog,
    chosen: InstantRef<'_>,
    at_ms: Option<u64>,
    manifest: &Manifest,
) {
    let time_ms = chosen.name.time_ms;
    if let Some(early_ms @ EARLY_MS_MIN..) = at_ms.map(|at_ms| at_ms - time_ms) {
        output::write_status(&format!(
            "warning: the instant is {} older than --at asks for, because the repository has none between",
            output::format_duration(early_ms)
        ));
    }
    if !manifest.missing_queues.is_empty()
        && let Some(complete) = catalog.newest(|at| at.is_restorable() && at.name.time_ms < time_ms)
    {
        output::write_status(&format!(
            "for the last complete instant, use --at {}",
            time::format(complete.name.time_ms)
        ));
    }
    if time_ms > time::now_ms() + CLOCK_SKEW_MS_MAX {
        output::write_status(
            "warning: the instant is in the future; if the cluster's clock was wrong, --at 0s may select a later one",
        );
    }
}

fn describe(
    instant: InstantRef<'_>,
    directory: &Path,
    manifest: &Manifest,
    format: Format,
) -> Result<(), Failure> {
    output::print(format, &json!(manifest), || {
        format!(
            "extracted {} to {}: {} in {}, {}\n",
            time::format(instant.name.time_ms),
            directory.display(),
            count(manifest.messages as usize, "message"),
            count(manifest.queues as usize, "queue"),
            output::format_size(manifest.bytes())
        )
    })
}

impl From<ChainError> for ExtractError {
    fn from(error: ChainError) -> Self {
        match error {
            ChainError::Unusable(cause) => Self::Unusable(cause),
            ChainError::Store(error) => Self::Other(error.into()),
        }
    }
}

impl From<RepositoryError> for ExtractError {
    fn from(error: RepositoryError) -> Self {
        ChainError::from(error).into()
    }
}

impl From<FoldError> for ExtractError {
    fn from(error: FoldError) -> Self {
        match error {
            FoldError::NoMatch(_) => Self::Other(Failure::Data(error.to_string())),
            FoldError::Damaged(_) => Self::Unusable(error.to_string()),
        }
    }
}

impl From<WriteError> for ExtractError {
    fn from(error: WriteError) -> Self {
        Self::Other(error.into())
    }
}
