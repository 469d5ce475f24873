//! Runs a node: opens its storage, starts its listeners and stops it again.

use crate::config::ConfigFile;
use crate::data_dir::{
    copy_marker, failed_start, loss_marker, member_file, name_file, permissions, quarantine, space,
};
use crate::definitions::StartupDefinitions;
use crate::discovery;
use crate::listen::converted;
use crate::listen::table::Listeners;
use crate::listen::tls::ClientTls;
use crate::open_files;
use crate::peer_tls::PeerTls;
use crate::readiness;
use crate::restart::restart;
use crate::services::Services;
use crate::setup::{node_config, reserve_bytes};
use crate::telemetry::certificate_expiry::log_certificate_expiry;
use crate::watchdog;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use warren_node::{Node, ProcessFiles, RecoveryEvent, RecoveryHost, Runtimes};
use warren_storage::{Space, Storage as _, StorageError};
use warren_storage_rocksdb::RocksSettings;
use warren_transport::TokioNetwork;

/// How long shutdown may take when the node cannot rely on its storage.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The data directory has disappeared. The node exits, so that the operator can put it back.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct DisplacedData(StorageError);

/// Runs a node until a stop signal arrives. If its storage needs recovery, restarts the process.
pub(crate) async fn run(
    mut file: ConfigFile,
    files: ProcessFiles,
    peer_tls: PeerTls,
    client_tls: Option<Arc<ClientTls>>,
    runtimes: Runtimes,
) -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    // SIGHUP reloads certificates. Register a handler now, so that the signal does not terminate
    // the process when the certificate watcher is not running.
    let _hangup = signal(SignalKind::hangup())?;
    // The file may be a pipe that never ends. Without a handler, a signal ends that wait, except in a
    // container's first process.
    let first_process_stop = (std::process::id() == 1).then(stop_signal).transpose()?;
    let definitions = StartupDefinitions::read(&file)?;
    let mut stop = std::pin::pin!(first_process_stop.map_or_else(stop_signal, Ok)?);
    let auth = file.auth_settings()?;
    let listeners = Listeners::bind(&file)?;
    if let Some(marker) = loss_marker::check(&file)? {
        tracing::warn!(marker = %marker.display(), "{}", loss_marker::WARNING);
    }
    permissions::restrict(&file.node.data_dir);
    quarantine::finish_interrupted(&file.node.data_dir)?;
    let mut storage_settings = RocksSettings {
        reserve_bytes: reserve_bytes(&file),
        ..RocksSettings::default()
    };
    let files_max = open_files::raise_limit();
    let sockets_max = open_files::reserve_for_storage(files_max, &mut storage_settings);
    // The login backends must not use up the storage's descriptors either.
    let sockets_max = sockets_max - file.auth.connections_max().min(sockets_max / 2);
    name_file::record_before_storage(&file.node.data_dir, &file.node.name);
    let Some(storage) = space::open_storage(&file, &storage_settings, &mut stop).await else {
        return Ok(());
    };
    let storage = match storage {
        Err(corruption @ StorageError::Corrupt { .. }) => {
            let remedy = failed_start::resync(&file, &peer_tls.tls, corruption);
            return unless_stopped(remedy, stop).await;
        }
        opened => Arc::new(opened?),
    };
    // A recorded name is replaced only once the node has accepted the new one.
    if name_file::read(&file.node.data_dir).is_none() {
        name_file::record(&file.node.data_dir, &file.node.name);
    }
    if let Some(name) = &file.cluster.peers_dns {
        // Unreadable data counts as none here; starting the node reports the error.
        let is_member = storage
            .state()
            .scan(Space::Table)
            .is_ok_and(|mut table| table.next().is_some());
        let lookup = discovery::find_peers(name, &file, is_member);
        file.cluster.peers = tokio::select! {
            peers = readiness::while_waiting_for_peers("waiting for peers in DNS", lookup) => peers,
            signal = &mut stop => {
                tracing::info!(signal, "stopping");
                return Ok(());
            }
        };
    }
    let node = Node::start(
        node_config(
            &file,
            files.clone(),
            peer_tls.tls.clone(),
            auth,
            definitions.has_users(),
        ),
        storage.clone(),
        Arc::new(TokioNetwork::default()),
        runtimes.clone(),
    );
    let node = node.await;
    if let (Err(_), Some(failure @ StorageError::Full { .. })) = (&node, storage.failure()) {
        space::log_waiting(&failure);
        tokio::select! {
            () = space::wait_for_space(&file) => return Err(restart()),
            _ = &mut stop => return Ok(()),
        }
    }
    let node = match node {
        Ok(node) => node,
        Err(error) => {
            let remedy = failed_start::recover_node(&file, &peer_tls.tls, &*storage, error);
            return unless_stopped(remedy, stop).await;
        }
    };
    name_file::record(&file.node.data_dir, &file.node.name);
    node.sockets().set_limit(sockets_max);
    let work = &runtimes.work;
    let mut import = JoinSet::new();
    import.spawn_on(definitions.import(node.clone()), work);
    let Services {
        mut serving,
        mut api,
        addresses,
    } = Services::start(&node, &file, listeners, client_tls.as_ref(), work);
    let mut late_listeners = JoinSet::new();
    late_listeners.spawn_on(
        converted::serve(node.clone(), file.clone(), client_tls.clone()),
        work,
    );
    let marker_renewal = copy_marker::renew_when_complete(node.clone(), file.node.data_dir.clone());
    serving.spawn_on(marker_renewal, work);
    let members = member_file::keep_current(node.clone(), file.node.data_dir.clone());
    serving.spawn_on(members, work);
    peer_tls.report_certificates(&node);
    api.spawn_on(peer_tls.watch(node.clone()), work);
    if let Some(tls) = client_tls {
        tls.report_certificates(&node);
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
    serving.spawn_on(log_certificate_expiry(node.clone()), work);
    addresses.log(files.data_dir.as_deref().unwrap_or_default());
    serving.spawn_on(readiness::announce(node.clone()), work);
    let mut result = Ok(());
    let recovery = tokio::select! {
        signal = &mut stop => {
            tracing::info!(signal, "stopping");
            None
        }
        event = node.wait_for_recovery(&file) => Some(event),
        () = discovery::wait_for_other_peers(&file, &node) => Some(RecoveryEvent::Restart),
        Some(Ok(Err(refused))) = import.join_next() => {
            result = Err(refused.into());
            None
        }
        Some(Ok(Err(unbound))) = late_listeners.join_next() => {
            result = Err(unbound);
            None
        }
    };
    import.abort_all();
    late_listeners.abort_all();
    serving.abort_all();
    watchdog::limit_shutdown(&node);
    match recovery {
        None => {
            readiness::announce_stop();
            node.shutdown().await;
            api.abort_all();
            member_file::record(&node, file.node.data_dir.clone()).await;
            copy_marker::renew_if_complete(node, file.node.data_dir).await;
            result
        }
        Some(RecoveryEvent::Restart) => {
            // The storage may not respond, and the node may no longer vote or acknowledge entries.
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, node.shutdown()).await;
            let Err(cause) = storage.check_in_place() else {
                return restart_unless_stopped(stop).await;
            };
            if let Err(error) = loss_marker::write(&file.node.data_dir) {
                tracing::error!(%error, "failed to mark the data directory as lost; waiting for a stop signal, because a restart could found an empty cluster");
                stop.await;
            }
            Err(DisplacedData(cause).into())
        }
        Some(RecoveryEvent::Quarantine { reason }) => {
            node.shutdown().await;
            quarantine::quarantine(&file.node.data_dir, &reason)?;
            restart_unless_stopped(stop).await
        }
    }
}

/// Restarts the process, unless a stop signal has arrived during the shutdown. The new program would not
/// see that signal.
async fn restart_unless_stopped(stop: impl Future<Output = &'static str>) -> anyhow::Result<()> {
    tokio::select! {
        biased;
        signal = stop => {
            tracing::info!(signal, "stopping");
            Ok(())
        }
        () = tokio::task::yield_now() => Err(restart()),
    }
}

impl RecoveryHost for ConfigFile {
    fn has_quarantined_data(&self) -> bool {
        quarantine::has_quarantined_data(&self.node.data_dir)
    }

    fn has_space_to_restart(&self) -> bool {
        space::is_enough_to_start(self)
    }
}

/// Runs the remedy for a failed start until it gives up or a stop signal arrives.
async fn unless_stopped(
    remedy: impl Future<Output = anyhow::Error>,
    stop: impl Future<Output = &'static str>,
) -> anyhow::Result<()> {
    let status = "recovering from a failed start; see the log";
    tokio::select! {
        error = readiness::while_waiting_for_peers(status, remedy) => Err(error),
        signal = stop => {
            tracing::info!(signal, "stopping");
            Ok(())
        }
    }
}

/// Registers the handlers at once, and returns a future for the name of the first signal. The kernel
/// discards a signal to a container's first process while that has no handler for it.
fn stop_signal() -> std::io::Result<impl Future<Output = &'static str>> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut terminate, mut interrupt) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    })
}
