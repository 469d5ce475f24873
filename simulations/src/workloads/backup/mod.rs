//! The backup workload: backs up the cluster while messages circulate in a ring of private queues, and
//! restores those queues under other names. Each round then does the same with a stream, a grouped queue
//! or retained messages. Half of the ring's backups are instants of one continuous backup.
//!
//! After each new message is confirmed, the ring's first queue gets another binding. A backup's
//! definitions therefore show which confirms preceded its instant.

mod chain;
mod create;
pub(super) mod follow;
mod grouped_queue;
mod inert_copy;
mod restore;
mod retained;
mod stream;

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::invariants::Backups;
use crate::message::MessageId;
use chain::Chain;
use create::SavedBackup;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use warren_amqp091::OwnedTable;

const RING_QUEUES: usize = 3;
const BACKUPS_PER_ROUND: usize = 3;
/// Bounds the messages and the moves of a round.
const STEPS_MAX: usize = 100;
/// Covers the expiry of the copies that failed coordinators have left behind.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_DELAY: Duration = Duration::from_millis(300);

struct Ring {
    queues: [String; RING_QUEUES],
    model: RefCell<Backups>,
    is_over: Cell<bool>,
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let mut chain = Chain::default();
    for round in 0.. {
        if ctx.oracle.is_stopping() {
            break;
        }
        let ring = Ring {
            queues: std::array::from_fn(|n| format!("b.{}.{round}.{n}", ctx.host)),
            model: RefCell::default(),
            is_over: Cell::new(false),
        };
        if let Some(backup) = circulate_and_back_up(ctx, &ring, &mut chain).await {
            restore_ring(ctx, &ring, &backup).await;
        }
        delete(ctx, &ring.queues).await;
        let names = ["", ".restored"].map(|suffix| format!("b.{}.{round}{suffix}", ctx.host));
        match ctx.below(3) {
            0 => stream::run(ctx, &names).await,
            1 => grouped_queue::run(ctx, &names).await,
            _ => retained::run(ctx, &names).await,
        };
        delete(ctx, &names).await;
        ctx.think().await;
    }
    check_final_backup(ctx).await;
    follow::check_final_instant(ctx, &mut chain).await;
}

/// Restores the ring as inert copies or into declared queues, checks them, and deletes them.
async fn restore_ring(ctx: &mut WorkloadContext, ring: &Ring, backup: &SavedBackup) {
    let is_inert = ctx.chance(0.4);
    let suffix = if is_inert {
        inert_copy::SUFFIX
    } else {
        "restored"
    };
    let targets = ring.queues.clone().map(|name| format!("{name}.{suffix}"));
    let is_declared = match is_inert {
        true => inert_copy::declare(ctx, &targets).await.is_some(),
        false => declare(ctx, &targets, &OwnedTable::new()).await.is_some(),
    };
    if is_declared
        && restore::run(ctx, backup, &ring.queues, &targets)
            .await
            .is_some()
    {
        restore::check_ready(ctx, backup, &ring.queues, &targets).await;
        read_back(ctx, &targets).await;
    }
    delete(ctx, &targets).await;
}

async fn declare(
    ctx: &mut WorkloadContext,
    queues: &[String],
    arguments: &OwnedTable,
) -> Option<Client> {
    let mut client = ctx.connect().await?;
    for queue in queues {
        client.declare_with(queue, arguments).await.ok()?;
    }
    Some(client)
}

/// Receives the ready messages of restored queues, so that the client checks their AMQP 1.0 bytes.
async fn read_back(ctx: &mut WorkloadContext, queues: &[String]) -> Option<()> {
    if !ctx.uses_amqp10() {
        return Some(());
    }
    let client = ctx.connect().await?;
    let mut client = ctx.pick_protocol(client).await.ok()?;
    for queue in queues {
        while client.get(queue, false).await.ok()?.is_some() {}
    }
    client.close().await.ok()
}

async fn delete(ctx: &mut WorkloadContext, queues: &[String]) -> Option<()> {
    let mut client = ctx.connect().await?;
    for queue in queues {
        client.delete_queue(queue).await.ok()?;
    }
    client.close().await.ok()
}

/// Checks several backups, and returns the last that succeeded.
async fn circulate_and_back_up(
    ctx: &mut WorkloadContext,
    ring: &Ring,
    chain: &mut Chain,
) -> Option<SavedBackup> {
    let (publisher, mover) = (
        declare(ctx, &ring.queues, &OwnedTable::new()).await?,
        ctx.connect().await?,
    );
    let mover = ctx.pick_protocol(mover).await.ok()?;
    let backups = async {
        let mut last = None;
        for _ in 0..BACKUPS_PER_ROUND {
            ctx.think().await;
            let earlier = ring.model.borrow().confirmed.len();
            let backup = match ctx.chance(0.5) {
                true => chain.advance(ctx).await.ok(),
                false => create::run_despite_missing_queues(ctx)
                    .await
                    .and_then(Result::ok),
            };
            let has_ring =
                |backup: &SavedBackup| !ring.queues.iter().any(|queue| backup.is_missing(queue));
            if let Some(backup) = backup.filter(has_ring) {
                let confirms = earlier.max(backup.bindings_of(&ring.queues[0]));
                let messages = ring
                    .queues
                    .each_ref()
                    .map(|queue| backup.messages_of(queue));
                let verdict = ring.model.borrow().check(confirms, &messages.concat());
                ctx.oracle.report_if_failed(Backups::NAME, verdict);
                last = Some(backup);
            }
        }
        ring.is_over.set(true);
        last
    };
    // A client that fails only ends its part of the round.
    let (last, ..) =
        futures::future::join3(backups, publish(publisher, ring), circulate(mover, ring)).await;
    last
}

async fn publish(mut client: Client, ring: &Ring) -> Result<(), ClientError> {
    client.confirm().await?;
    for _ in (0..STEPS_MAX).take_while(|_| !ring.is_over.get()) {
        let (id, queue) = (client.next_id(), &ring.queues[0]);
        if client.publish_and_wait("", queue).await? == (false, true) {
            ring.model.borrow_mut().confirmed.push(id);
            client
                .bind(queue, "amq.direct", &format!("{queue}.{id}"))
                .await?;
        }
    }
    client.close().await
}

async fn circulate(mut client: Client, ring: &Ring) -> Result<(), ClientError> {
    client.confirm().await?;
    for step in (0..STEPS_MAX).take_while(|_| !ring.is_over.get()) {
        let [from, to] = [step, step + 1].map(|n| &ring.queues[n % RING_QUEUES]);
        if let Some(got) = client.get(from, false).await?
            && let Some(id) = MessageId::from_body(&got.message.body)
        {
            ring.model.borrow_mut().copied(id, client.next_id());
            if client.publish_and_wait("", to).await? == (false, true) {
                client.ack(got.tag, false).await?;
            }
        }
    }
    client.close().await
}

/// Checks that a backup succeeds once the faults have ended.
async fn check_final_backup(ctx: &mut WorkloadContext) {
    let until = ctx.oracle.now() + RECOVERY_TIMEOUT;
    loop {
        match create::run(ctx).await.map(Result::err) {
            Some(None) => return,
            failure if ctx.oracle.now() > until => {
                let description = format_args!("no backup succeeds after the faults: {failure:?}");
                return ctx.oracle.report_violation(Backups::NAME, description);
            }
            Some(_) | None => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}
