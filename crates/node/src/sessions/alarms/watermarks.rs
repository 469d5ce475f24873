//! A node's own memory and disk against their limits, which an operator may change while it runs.
//!
//! Cost: a change of the bytes in memory is one addition and two loads.

use crate::access::audit::{self, Actor};
use crate::config::Settings;
use crate::node::Node;
use crate::node::inquiry::AdminRequest;
use crate::sessions::alarms::Alarms;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;

/// How often free disk space is looked at.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// No node's process is smaller. RabbitMQ's watermark bounds the whole process, so its users set a
/// tiny one to block publishers: here that counts as 0.
const PROCESS_BYTES_MIN: u64 = 16 << 20;

/// An amount of memory or disk space.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WatermarkAmount {
    /// In bytes.
    Bytes(u64),
    /// As a multiple of the memory that the node's process may take.
    OfMemory(f64),
}

/// New limits of a node. They last until it is started again.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatermarkUpdate {
    /// Publishers are blocked when messages take so much memory; below 16 MiB, at once.
    pub memory: Option<WatermarkAmount>,
    /// Publishers are blocked when less is free on the disk.
    pub disk_free: Option<WatermarkAmount>,
}

#[derive(Debug)]
pub(crate) struct Watermarks {
    queued_bytes: AtomicU64,
    is_low_on_memory: AtomicBool,
    memory_limit: AtomicU64,
    disk_free_limit: AtomicU64,
}

impl Watermarks {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            queued_bytes: AtomicU64::new(0),
            is_low_on_memory: AtomicBool::new(false),
            memory_limit: settings.memory_limit_bytes.into(),
            disk_free_limit: settings.disk_free_limit_bytes.into(),
        }
    }

    pub(crate) fn memory_limit(&self) -> u64 {
        self.memory_limit.load(SeqCst)
    }

    pub(crate) fn disk_free_limit(&self) -> u64 {
        self.disk_free_limit.load(SeqCst)
    }

    /// Whether the memory alarm is to begin or to end. It ends a tenth below its limit.
    fn has_crossed(&self) -> bool {
        let (bytes, limit) = (self.queued_bytes.load(SeqCst), self.memory_limit());
        if self.is_low_on_memory.load(SeqCst) {
            bytes < limit - limit / 10
        } else {
            bytes >= limit
        }
    }
}

impl Alarms<'_> {
    /// Record bytes in this node's queues.
    pub fn queued_bytes(self) -> u64 {
        self.node.watermarks.queued_bytes.load(SeqCst)
    }

    /// The bytes of a lane or a connection have changed.
    pub(crate) fn account_memory(self, before: u64, after: u64) {
        let bytes = &self.node.watermarks.queued_bytes;
        bytes.fetch_add(after.wrapping_sub(before), SeqCst);
        check_memory(self.node);
    }

    /// Changes the limits of the node of this id and name. False if it does not answer in time.
    pub async fn set_watermarks(
        self,
        actor: &Actor,
        (node, name): (NodeId, &str),
        new: WatermarkUpdate,
        timeout: Duration,
    ) -> bool {
        let (request, until) = (
            AdminRequest::SetWatermarks { new },
            Instant::now() + timeout,
        );
        let is_done = self
            .node
            .admin_request::<()>(node, &request, until)
            .await
            .is_some();
        audit::watermarks_set(actor, name, &serde_json::json!(new).to_string(), is_done);
        is_done
    }
}

/// Changes this node's limits. Its alarms have followed when this returns.
pub(crate) fn set(node: &Arc<Node>, new: WatermarkUpdate) {
    let bytes = |amount| match amount {
        WatermarkAmount::Bytes(bytes) => bytes,
        WatermarkAmount::OfMemory(times) => (node.settings().memory_bytes as f64 * times) as u64,
    };
    let watermarks = &node.watermarks;
    if let Some(limit) = new.memory.map(bytes) {
        let limit = if limit < PROCESS_BYTES_MIN { 0 } else { limit };
        watermarks.memory_limit.store(limit, SeqCst);
    }
    if let Some(limit) = new.disk_free.map(bytes) {
        watermarks.disk_free_limit.store(limit, SeqCst);
    }
    let (memory, disk_free) = (watermarks.memory_limit(), watermarks.disk_free_limit());
    tracing::info!(
        memory,
        disk_free,
        "an operator has set the limits of alarms"
    );
    check_memory(node);
    check_disk(node);
}

fn check_memory(node: &Arc<Node>) {
    let watermarks = &node.watermarks;
    // Asked again under the alarms' lock and after it, since other threads count meanwhile.
    while watermarks.has_crossed() {
        node.alarms().set_low(|low| {
            if !watermarks.has_crossed() {
                return;
            }
            low.memory = !watermarks.is_low_on_memory.fetch_not(SeqCst);
            let (bytes, limit) = (node.alarms().queued_bytes(), watermarks.memory_limit());
            if low.memory {
                tracing::warn!(bytes, limit, "this node's queues hold too much in memory");
            } else {
                tracing::info!(bytes, limit, "this node's queues hold less again");
            }
        });
    }
}

fn check_disk(node: &Arc<Node>) {
    let Some(free) = node
        .config()
        .free_disk
        .as_ref()
        .and_then(|disk| disk.free_bytes())
    else {
        return;
    };
    node.alarms().set_low(|low| {
        let limit = node.watermarks.disk_free_limit();
        if std::mem::replace(&mut low.disk, free < limit) != low.disk {
            tracing::warn!(
                free,
                limit,
                low = low.disk,
                "free disk space has crossed its limit"
            );
        }
    });
}

/// Watches free disk space until the node stops.
pub(crate) async fn watch_disk(node: Arc<Node>) {
    while node.config().free_disk.is_some() && !node.is_stopping() {
        check_disk(&node);
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
    }
}
