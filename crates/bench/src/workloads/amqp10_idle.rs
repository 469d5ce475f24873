//! `warren-bench amqp10-idle`: measures a broker's memory for each idle AMQP 1.0 connection.
//!
//! Each connection has one session, a sender and a receiver, and has passed one message. The result
//! is the growth of the processes' anonymous resident memory. It is too low if the broker reuses
//! memory that earlier clients have freed, so the broker must be freshly started.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use warren_amqp10::DeliveryState;
use warren_amqp10_client::{CreditMode, Event, SettleMode};

use crate::cli::Urls;
use crate::client::amqp10::{Amqp10Connection, durable_message};
use crate::client::target::Target;
use crate::workloads::amqp10::with_queue;

/// These connections precede the first reading, and absorb the broker's one-time allocations.
const WARMUP_CONNECTIONS: u32 = 100;
const MESSAGE_BYTES: usize = 1024;

/// Arguments of `warren-bench amqp10-idle`.
#[derive(Debug, Clone, Args)]
pub struct Amqp10IdleOptions {
    /// The brokers; only the first is used.
    #[command(flatten)]
    pub urls: Urls,
    /// The broker's processes; a comma-separated list.
    #[arg(long, value_name = "PID", value_delimiter = ',', required = true)]
    pub pids: Vec<u32>,
    /// Number of measured connections; the default fits a limit of 1,024 open files.
    #[arg(long, default_value_t = 800, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub connections: u32,
    /// Idle time before each reading of the memory.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=3600))]
    pub seconds: u32,
}

/// Returns the KiB per connection.
pub fn run(options: &Amqp10IdleOptions) -> Result<f64> {
    let target = &options.urls.url[0];
    with_queue(target, |address| {
        let mut sockets = Vec::new();
        let mut kib_with_more = |connections| -> Result<f64> {
            for _ in 0..connections {
                sockets.push(open_and_use(target, address)?);
            }
            std::thread::sleep(Duration::from_secs(options.seconds.into()));
            options.pids.iter().copied().map(resident_kib).sum()
        };
        let before = kib_with_more(WARMUP_CONNECTIONS)?;
        let after = kib_with_more(options.connections)?;
        ensure!(
            sockets.iter().all(is_open),
            "the broker closed idle connections; use fewer connections or seconds"
        );
        ensure!(
            after > before,
            "the broker's memory did not grow; restart it, or use more connections"
        );
        Ok((after - before) / f64::from(options.connections))
    })
}

fn open_and_use(target: &Target, address: &str) -> Result<TcpStream> {
    let mut connection = Amqp10Connection::open(target)?;
    let sender = connection.client.attach_sender(Some(address));
    let receiver = connection
        .client
        .attach_receiver(address, SettleMode::First);
    connection.complete()?;
    connection.client.set_credit(receiver, 1, CreditMode::Plain);
    let message = durable_message(MESSAGE_BYTES);
    while connection.client.try_send(sender, &message).is_none() {
        connection.exchange(|_| Ok(()))?;
    }
    let (mut delivered, mut is_settled) = (None, false);
    loop {
        connection.exchange(|event| {
            match event {
                Event::Delivered(delivery) => delivered = Some(delivery.id),
                Event::Settled(..) => is_settled = true,
            }
            Ok(())
        })?;
        if is_settled && let Some(id) = delivered {
            connection
                .client
                .settle(id..=id, DeliveryState::Accepted, SettleMode::First);
            return connection.into_socket();
        }
    }
}

/// Returns whether a socket is still open, after discarding its input.
fn is_open(mut socket: &TcpStream) -> bool {
    let discarded = socket
        .set_nonblocking(true)
        .and_then(|()| std::io::copy(&mut socket, &mut std::io::sink()));
    discarded.is_err_and(|error| warren_amqp091_client::is_timeout(&error))
}

fn resident_kib(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok())
        .with_context(|| format!("failed to read the memory use of process {pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_a_missing_process_is_an_error() {
        assert!(resident_kib(std::process::id()).unwrap() > 0.0);
        assert!(resident_kib(u32::MAX).is_err());
    }
}
