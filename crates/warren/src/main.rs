//! The Warren server. It loads the configuration (`ConfigFile`), binds the listeners, opens the
//! storage and runs a `Node` until it receives SIGTERM or SIGINT.
//!
//! It also supervises the node's storage. After a write failure it restarts the process once enough
//! disk space is free. It quarantines corrupt or rolled-back data and restarts, so that the node
//! resyncs from its peers.
//!
//! This binary may depend on any of the workspace's library crates. It supplies the real clock,
//! network and storage, and leaves all broker logic to `warren-node` and `warren-management`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod audit_file;
mod check;
mod config;
mod heal;
mod listener;
mod local;
mod logging;
mod memory;
mod private;
mod recover;
mod seal;
mod subject;
mod tls;
mod traces;

use clap::{CommandFactory as _, Parser, Subcommand};
use config::ConfigFile;
use listener::ListenerKind;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tls::ClientTls;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use traces::TraceExporter;
use warren_node::{
    Certificate, Config, FreeDiskProbe, Limits, Node, NodeError, PasswordHashing, ProcessFiles,
    RecoveryAction, Settings, ShardLogLimits,
};
use warren_storage::{Storage as _, StorageError};
use warren_storage_rocksdb::RocksStorage;
use warren_transport::{PeerAddress, Tls, TokioNetwork};

/// sysexits: the configuration is invalid.
const EX_CONFIG: u8 = 78;
/// sysexits: a required resource, such as a port or the data directory, is unavailable.
const EX_UNAVAILABLE: u8 = 69;
const EX_SOFTWARE: u8 = 70;

/// A clustered AMQP 0-9-1 message broker, compatible with RabbitMQ clients.
#[derive(Parser)]
#[command(
    version,
    after_help = "Example: warren --config cluster-config/node1.toml\nWithout --config, runs a single node on 127.0.0.1:5672 with its data in ./warren-data"
)]
struct Arguments {
    /// Configuration file (TOML).
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory; overrides node.data_dir in the configuration.
    #[arg(long, global = true, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Validate the configuration and its certificates, then exit.
    #[arg(long, requires = "config")]
    check: bool,
    /// Without a subcommand, runs a node.
    #[command(subcommand)]
    command: Option<Command>,
}

/// Commands for a node that is running on this machine.
#[derive(Subcommand)]
enum Command {
    /// Make a user an administrator with a new password, to recover from a lockout.
    ///
    /// Run this on the machine of a running node, as the node's user or root, with the node's
    /// --config. The password is prompted for, or read from the first line of standard input. The
    /// user is created if it does not exist. Other users are not changed.
    #[command(
        after_help = "Example: sudo warren recover-admin alice --config /etc/warren/warren.toml"
    )]
    RecoverAdmin {
        /// The user's name.
        name: String,
    },
    /// Write the manual pages to a directory.
    #[command(hide = true)]
    Manual { folder: PathBuf },
}

/// The warning for an empty configuration file, such as one left by a failed template.
const EMPTY_CONFIG_WARNING: &str = "is empty; a standalone node with default settings will be used";

/// How often the storage is checked for failures, corruption and rollback.
const STORAGE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often free disk space is checked before restarting after a storage failure.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The minimum free disk space for that restart, regardless of the configuration. It is enough to
/// open the storage.
const RESTART_FREE_BYTES_MIN: u64 = 32 << 20;
/// How long shutdown may take when the node cannot rely on its storage.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Aborts the process on any panic. A panicked task leaves its part of the node's state broken, so
/// it is safer to let the other nodes take over.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

/// Enables the mutant named in the environment, if any.
#[cfg(feature = "planted-bugs")]
fn enable_mutant_from_env() -> Result<(), String> {
    use warren_model::planted;
    let Ok(name) = std::env::var("WARREN_PLANTED_BUG") else {
        return Ok(());
    };
    match planted::plant(&name) {
        Some(mutant) => {
            eprintln!("warren: RUNNING WITH A MUTANT: {}", mutant.what());
            Ok(())
        }
        None => {
            let names: Vec<&str> = planted::Bug::ALL
                .iter()
                .map(|mutant| mutant.name())
                .collect();
            Err(format!(
                "unknown mutant '{name}'; available mutants: {}",
                names.join(", ")
            ))
        }
    }
}

fn main() -> ExitCode {
    abort_on_panic();
    #[cfg(feature = "planted-bugs")]
    if let Err(error) = enable_mutant_from_env() {
        return fail(EX_CONFIG, &error);
    }
    let arguments = Arguments::parse();
    let file = match &arguments.config {
        None => Ok(ConfigFile::default()),
        Some(path) => ConfigFile::load(path),
    };
    let mut file = match file {
        Ok(file) => file,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    if let Some(dir) = arguments.data_dir {
        file.node.data_dir = dir;
    }
    if let Some(path) = arguments.config.as_ref().filter(|_| arguments.check) {
        if let Err(check_error) = check::check_config(&file, path) {
            return fail(EX_CONFIG, &check_error);
        }
        let verdict = if file.is_empty {
            EMPTY_CONFIG_WARNING
        } else {
            "is valid"
        };
        println!("{} {verdict}", path.display());
        return ExitCode::SUCCESS;
    }
    if let Some(Command::Manual { folder: dir }) = &arguments.command {
        let written = std::fs::create_dir_all(dir)
            .and_then(|()| clap_mangen::generate_to(Arguments::command(), dir));
        return written.map_or_else(|error| fail(EX_UNAVAILABLE, &error), |()| ExitCode::SUCCESS);
    }
    if let Some(Command::RecoverAdmin { name }) = arguments.command {
        return match recover::recover_administrator(&name, &file.node.data_dir) {
            Ok(done) => {
                println!("{done}");
                ExitCode::SUCCESS
            }
            Err(error) => fail(EX_UNAVAILABLE, &format!("{error:#}")),
        };
    }
    let traces = match TraceExporter::from_config(&file, &config_dir(arguments.config.as_deref())) {
        Ok(traces) => traces,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    if let Err(error) = logging::start(&file, traces.as_ref()) {
        let path = file.audit.file.as_deref().unwrap_or(Path::new(""));
        let message = format!(
            "failed to open the audit log {}: {error}; check audit.file in the configuration and that its directory is writable",
            path.display()
        );
        return fail(EX_UNAVAILABLE, &message);
    }
    if file.is_empty {
        let path = arguments.config.as_deref().unwrap_or(Path::new(""));
        tracing::warn!(config = %path.display(), "configuration file {EMPTY_CONFIG_WARNING}");
    }
    let tls = match peer_tls(&file, arguments.config.as_deref()) {
        Ok(tls) => tls,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    let links = link_certificates(&file, arguments.config.as_deref());
    let client_tls = match client_tls(&file, arguments.config.as_deref(), &links) {
        Ok(client_tls) => client_tls,
        Err(error) => return fail(EX_CONFIG, &error),
    };
    let (control, work) = match runtimes() {
        Ok(runtimes) => runtimes,
        Err(error) => return fail(EX_SOFTWARE, &error),
    };
    let files = files(&file, arguments.config.as_deref());
    let running = run(file, files, tls, client_tls, links, work.handle().clone());
    let result = control.block_on(running);
    work.shutdown_timeout(Duration::from_secs(1));
    control.shutdown_timeout(Duration::from_secs(1));
    if let Some(traces) = traces {
        traces.finish();
    }
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(EX_UNAVAILABLE, &*error),
    }
}

fn fail(code: u8, error: &(impl std::fmt::Display + ?Sized)) -> ExitCode {
    eprintln!("warren: {error}");
    ExitCode::from(code)
}

/// Builds the control and work runtimes. Consensus and peer links have their own, so that
/// heartbeats and leases stay on time when queues and clients saturate the other.
fn runtimes() -> std::io::Result<(Runtime, Runtime)> {
    let control = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("warren-control")
        .enable_all()
        .build()?;
    let work = Builder::new_multi_thread()
        .thread_name("warren-work")
        .enable_all()
        .build()?;
    Ok((control, work))
}

async fn run(
    file: ConfigFile,
    files: ProcessFiles,
    tls: Tls,
    client_tls: Option<Arc<ClientTls>>,
    links: Vec<Certificate>,
    work: tokio::runtime::Handle,
) -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    // SIGHUP reloads certificates. Register a handler now, so that the signal does not terminate
    // the process when the certificate watcher is not running.
    let _hangup = signal(SignalKind::hangup())?;
    let listener = listener::bind(file.amqp.listen)?;
    let http = listener::bind(file.http.listen)?;
    let amqps = file.amqp.tls_listen.map(listener::bind).transpose()?;
    let https = file.http.tls_listen.map(listener::bind).transpose()?;
    private::restrict(&file.node.data_dir);
    heal::finish_interrupted(&file.node.data_dir)?;
    let storage = RocksStorage::open(
        &file.node.data_dir,
        &warren_storage_rocksdb::RocksSettings::default(),
    );
    let storage = match storage {
        Err(corruption @ StorageError::Corrupt { .. }) => {
            return Err(quarantine_and_restart(&file, corruption));
        }
        opened => Arc::new(opened?),
    };
    let node = Node::start(
        node_config(&file, files.clone(), tls),
        storage.clone(),
        Arc::new(TokioNetwork::default()),
        work.clone(),
    );
    let node = match (node.await, storage.corruption()) {
        (Err(error), Some(corruption)) => {
            tracing::error!(%error, "failed to start the node");
            return Err(quarantine_and_restart(&file, corruption));
        }
        (Err(NodeError::Storage(corruption @ StorageError::Corrupt { .. })), None) => {
            return Err(quarantine_and_restart(&file, corruption));
        }
        (started, _) => started?,
    };
    let mut serving = JoinSet::new();
    let mut api = JoinSet::new();
    let work = &work;
    let marker_renewal = seal::renew_when_complete(node.clone(), file.node.data_dir.clone());
    serving.spawn_on(marker_renewal, work);
    match local::open(&file.node.data_dir) {
        Ok(socket) => {
            serving.spawn_on(socket.serve(node.clone()), work);
        }
        Err(error) => {
            tracing::warn!(%error, "failed to create the local socket in the data directory; `warren recover-admin` is unavailable on this machine");
        }
    }
    serving.spawn_on(
        listener::serve(node.clone(), listener, ListenerKind::Plain),
        work,
    );
    api.spawn_on(warren_management::serve(node.clone(), http), work);
    match client_tls {
        None => node.set_certificates(links),
        Some(tls) => {
            tls.report_certificates(&node);
            if let Some(amqps) = amqps {
                let kind = ListenerKind::Tls(tls.clone());
                serving.spawn_on(listener::serve(node.clone(), amqps, kind), work);
            }
            if let Some(https) = https {
                let handshake = tls.clone();
                let handshake = move |stream| {
                    let tls = handshake.clone();
                    async move { tls.accept(stream).await }
                };
                let serve = warren_management::serve_with(node.clone(), https, handshake);
                api.spawn_on(serve, work);
            }
            let node = node.clone();
            api.spawn_on(
                async move {
                    if let Err(error) = tls.watch(&node).await {
                        tracing::error!(%error, "failed to watch for certificate changes");
                    }
                },
                work,
            );
        }
    }
    let data = files.data_dir.as_deref().unwrap_or_default();
    tracing::info!(amqp = %file.amqp.listen, http = %file.http.listen, data, "listening");
    for (protocol, address) in tls_listeners(&file) {
        tracing::info!(protocol, address, "listening with TLS");
    }
    let stop_reason = tokio::select! {
        signal = stop_signal() => {
            tracing::info!(signal = signal?, "stopping");
            StopReason::Signal
        }
        _ = wait_for_storage_failure(&node, &file) => StopReason::StorageFailed,
        corruption = wait_for_corruption(&node, &file) => StopReason::Corrupt(corruption),
        remedy = wait_for_rollback(&node, &file) => StopReason::RolledBack(remedy),
    };
    serving.abort_all();
    match stop_reason {
        StopReason::Signal => {
            node.shutdown().await;
            api.abort_all();
            seal::renew_if_complete(node, file.node.data_dir).await;
            Ok(())
        }
        StopReason::StorageFailed => {
            // Attempt a graceful shutdown, but with a timeout, because the storage may not respond.
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, node.shutdown()).await;
            Err(restart())
        }
        StopReason::Corrupt(corruption) => {
            node.shutdown().await;
            Err(quarantine_and_restart(&file, corruption))
        }
        StopReason::RolledBack(RecoveryAction::Quarantine) => {
            node.shutdown().await;
            let quarantined = heal::quarantine(
                &file.node.data_dir,
                &"data rollback detected (restored backup?)",
            );
            Err(quarantined.err().unwrap_or_else(restart))
        }
        StopReason::RolledBack(RecoveryAction::Restart) => {
            // The node may no longer vote or acknowledge entries, so a graceful shutdown cannot
            // complete.
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, node.shutdown()).await;
            Err(restart())
        }
    }
}

/// Why a node stops running.
enum StopReason {
    /// The process received a stop signal.
    Signal,
    /// The storage stopped accepting writes, and enough disk space is free to restart.
    StorageFailed,
    /// The stored data is corrupt, and the other nodes can continue without this one.
    Corrupt(StorageError),
    /// The stored data has been rolled back.
    RolledBack(RecoveryAction),
}

/// Quarantines corrupt data and restarts, so that the node resyncs from its peers. Returns only if
/// that is impossible.
///
/// A node that cannot start with its data does not consult its peers first. It cannot participate
/// in Raft either way, and its new identity becomes a member only with the votes of a quorum of the
/// existing members.
fn quarantine_and_restart(file: &ConfigFile, corruption: StorageError) -> anyhow::Error {
    if file.cluster.peers.len() < 2 {
        return corruption.into();
    }
    match heal::quarantine(&file.node.data_dir, &corruption) {
        Ok(()) => restart(),
        Err(error) => error,
    }
}

/// Waits until corruption has been detected and the other nodes can continue while this one
/// resyncs.
async fn wait_for_corruption(node: &Arc<Node>, file: &ConfigFile) -> StorageError {
    let mut logged = false;
    loop {
        tokio::time::sleep(STORAGE_POLL_INTERVAL).await;
        let Some(corruption) = node.storage_corruption() else {
            continue;
        };
        let resync_blocker = if file.cluster.peers.len() < 2 {
            "there is no peer to resync from"
        } else if heal::has_quarantined_data(&file.node.data_dir) {
            "quarantined data already exists; check the disk, then remove the `damaged` directory"
        } else if !node.placement().has_quorum_without_self().await {
            "the cluster still needs this node; it will resync once all peers are up and have caught up"
        } else {
            return corruption;
        };
        if !std::mem::replace(&mut logged, true) {
            tracing::error!(%corruption, resync_blocker, "stored data is corrupt; serving only the intact data until this node can resync");
        }
    }
}

/// Waits until a data rollback has been detected and a recovery action is possible.
async fn wait_for_rollback(node: &Arc<Node>, file: &ConfigFile) -> RecoveryAction {
    let mut logged = false;
    loop {
        tokio::time::sleep(STORAGE_POLL_INTERVAL).await;
        let Some(remedy) = node.recovery_action() else {
            continue;
        };
        if remedy != RecoveryAction::Quarantine || !heal::has_quarantined_data(&file.node.data_dir)
        {
            return remedy;
        }
        if !std::mem::replace(&mut logged, true) {
            tracing::error!(
                "data rollback detected (restored backup?), but quarantined data already exists; not participating in Raft; check the disk, then remove the `damaged` directory"
            );
        }
    }
}

/// Waits until the storage has failed and enough disk space is free to restart.
async fn wait_for_storage_failure(node: &Arc<Node>, file: &ConfigFile) -> StorageError {
    let free = free_disk(file.node.data_dir.clone());
    let needed = file.limits.disk_free_bytes_min.max(RESTART_FREE_BYTES_MIN);
    let failure = loop {
        tokio::time::sleep(STORAGE_POLL_INTERVAL).await;
        if let Some(failure) = node.storage_failure() {
            break failure;
        }
    };
    tracing::error!(%failure, "storage failed; not participating in Raft; will restart once enough disk space is free");
    loop {
        tokio::time::sleep(RESTART_DELAY).await;
        if free.free_bytes().is_none_or(|free| free >= needed) {
            return failure;
        }
    }
}

/// Re-executes this program in the same process, so that the node starts again from the data on
/// disk. Returns only on failure.
fn restart() -> anyhow::Error {
    use std::os::unix::process::CommandExt;
    tracing::warn!("restarting");
    match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec()
            .into(),
        Err(error) => error.into(),
    }
}

async fn stop_signal() -> std::io::Result<&'static str> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut terminate, mut interrupt) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    Ok(tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    })
}

/// Returns the peer link certificates, for expiry monitoring. The self-signed certificate of a
/// standalone node is omitted, because no peer relies on it.
fn link_certificates(file: &ConfigFile, config: Option<&Path>) -> Vec<Certificate> {
    let Some(section) = &file.tls else {
        return Vec::new();
    };
    let path = config_dir(config).join(&section.certificate);
    let chain = CertificateDer::pem_file_iter(&path);
    // Errors in the file were already reported when it was loaded.
    let chain: Vec<_> = chain.into_iter().flatten().flatten().collect();
    tls::describe(&chain, &path)
}

/// Loads the TLS configuration for clients, if there is one.
fn client_tls(
    file: &ConfigFile,
    config: Option<&Path>,
    links: &[Certificate],
) -> anyhow::Result<Option<Arc<ClientTls>>> {
    let Some(section) = &file.client_tls else {
        return Ok(None);
    };
    let tls = ClientTls::load(section.clone(), config_dir(config), links.to_vec())?;
    Ok(Some(Arc::new(tls)))
}

/// Returns the directory that paths in the configuration are relative to.
fn config_dir(config: Option<&Path>) -> PathBuf {
    config
        .and_then(Path::parent)
        .unwrap_or(Path::new(""))
        .to_owned()
}

/// Returns the protocol and address of each TLS listener.
fn tls_listeners(file: &ConfigFile) -> Vec<(String, String)> {
    let all = [
        ("amqp/ssl", file.amqp.tls_listen),
        ("https", file.http.tls_listen),
    ];
    let listens = all.into_iter();
    listens
        .filter_map(|(protocol, address)| Some((protocol.to_owned(), address?.to_string())))
        .collect()
}

/// Returns the absolute paths of the files that this process uses, for display.
fn files(file: &ConfigFile, config: Option<&Path>) -> ProcessFiles {
    let shown = |path: &Path| {
        let absolute = std::path::absolute(path);
        absolute.as_deref().unwrap_or(path).display().to_string()
    };
    let audit = file.audit.file.as_deref().map(shown);
    ProcessFiles {
        data_dir: Some(shown(&file.node.data_dir)),
        config: config.map(shown).into_iter().collect(),
        log: std::iter::once("<stderr>".to_owned())
            .chain(audit)
            .collect(),
    }
}

fn node_config(file: &ConfigFile, files: ProcessFiles, tls: Tls) -> Config {
    let address = |peer: &config::Peer| PeerAddress {
        name: peer.name.clone(),
        address: peer.address.clone(),
    };
    let own = file
        .cluster
        .peers
        .iter()
        .find(|p| p.name == file.node.name)
        .map(address);
    let own = own.unwrap_or_else(|| PeerAddress {
        name: file.node.name.clone(),
        address: file.cluster.listen.to_string(),
    });
    let peers = if file.cluster.peers.is_empty() {
        vec![own.clone()]
    } else {
        file.cluster.peers.iter().map(address).collect()
    };
    let limits = &file.limits;
    Config {
        name: file.node.name.clone(),
        cluster_name: file.cluster.name.clone(),
        bind: file.cluster.listen,
        address: own.address,
        amqp: file.amqp.listen.to_string(),
        http: file.http.listen.to_string(),
        listeners: tls_listeners(file),
        files,
        peers,
        rejoins: heal::has_quarantined_data(&file.node.data_dir),
        may_be_restored: file.node.await_all_at_start || seal::is_copy(&file.node.data_dir),
        shards: file.cluster.shards,
        tls,
        seed: None,
        free_disk: Some(free_disk(file.node.data_dir.clone())),
        settings: Settings {
            wall_clock_ms: Settings::default().wall_clock_ms,
            limits: Limits {
                channel_max: limits.channel_max,
                frame_max: limits.frame_max,
                initial_frame_max: limits.initial_frame_max,
                rabbit_cr_demo: limits.rabbit_cr_demo,
                heartbeat_s: limits.heartbeat_s,
                message_max: limits.message_bytes_max,
            },
            unroutable_wait: Duration::from_millis(limits.unroutable_wait_ms),
            memory_bytes: memory::available(),
            memory_limit_bytes: (memory::available() as f64 * limits.memory_watermark) as u64,
            disk_free_limit_bytes: limits.disk_free_bytes_min,
            loopback_users: limits.loopback_users.clone(),
            password_hashing: PasswordHashing::Argon2id,
            login_failures_per_minute: limits.login_failures_per_minute,
            queue_write_checks: file.authorization.queue_write_checks,
            metrics_objects_max: file.http.metrics_objects_max,
            logs: disk_bytes(&file.node.data_dir).map_or_else(ShardLogLimits::default, |bytes| {
                ShardLogLimits::for_disk(bytes, file.cluster.shards)
            }),
        },
        max_feature_level: warren_model::FeatureLevel::NEWEST,
        first_user: Some(("guest".into(), "guest".into())),
    }
}

/// Loads the certificates for peer links. A standalone node without any generates its own.
fn peer_tls(file: &ConfigFile, config: Option<&Path>) -> anyhow::Result<Tls> {
    let Some(section) = &file.tls else {
        return self_signed_tls(&file.node.name);
    };
    let config_dir = config_dir(config);
    let tls = Tls::load(
        config_dir.join(&section.certificate),
        config_dir.join(&section.key),
        config_dir.join(&section.ca),
    )?;
    Ok(if section.check_names {
        tls
    } else {
        tls.with_any_name()
    })
}

fn self_signed_tls(name: &str) -> anyhow::Result<Tls> {
    use rcgen::{
        BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
        PKCS_ED25519,
    };
    let ca_key = KeyPair::generate_for(&PKCS_ED25519)?;
    let mut authority = CertificateParams::new(Vec::new())?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = authority.self_signed(&ca_key)?;
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    let mut own = CertificateParams::new(vec![
        warren_transport::SERVER_NAME.to_owned(),
        name.to_owned(),
    ])?;
    own.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let certificate = own.signed_by(&key, &Issuer::new(authority, ca_key))?;
    Ok(Tls::from_pem(
        certificate.pem().as_bytes(),
        key.serialize_pem().as_bytes(),
        ca.pem().as_bytes(),
    )?)
}

/// Returns the size of the file system that contains `dir`.
fn disk_bytes(dir: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    Some(disk.f_blocks * disk.f_frsize)
}

/// Returns a probe for the space available to the server's user on the file system that contains
/// `dir`.
fn free_disk(dir: PathBuf) -> FreeDiskProbe {
    FreeDiskProbe::new(move || {
        let stats = rustix::fs::statvfs(&dir).ok()?;
        Some(stats.f_bavail * stats.f_frsize)
    })
}
