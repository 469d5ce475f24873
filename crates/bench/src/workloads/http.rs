//! `warren-bench http`: measures sequential requests to the HTTP API, while idle connections consume
//! from another queue.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::{Args, ValueEnum};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use warren_amqp091_client::request;

use crate::cli::Urls;
use crate::client::{connection, topology};
use crate::workloads::load::unique_run_id;

const HTTP_PORT_OFFSET: u16 = 10_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `warren-bench http`.
#[derive(Debug, Clone, Args)]
pub struct HttpOptions {
    /// The brokers; the first gets the requests.
    #[command(flatten)]
    pub urls: Urls,
    /// Resource to read.
    #[arg(value_enum)]
    pub resource: Resource,
    /// Port of the broker's HTTP API; by default 10000 above its AMQP port, like 15672 and 5672.
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<u16>,
    /// Number of connections that consume from another queue.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(0..=10_000))]
    pub consumers: u16,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
}

/// A resource of the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Resource {
    /// One queue without consumers.
    Queue,
    /// The cluster's overview.
    Overview,
}

/// Runs the benchmark and returns the requests per second.
pub fn run(options: &HttpOptions) -> Result<f64> {
    let (unique, _) = unique_run_id();
    let queues = ["read", "consumed"].map(|role| format!("bench.{unique}.{role}"));
    let measured = connect_and_poll(options, &queues);
    let deleted = topology::delete(&options.urls.url, &queues, "");
    measured.and_then(|rate| deleted.map(|()| rate))
}

fn connect_and_poll(options: &HttpOptions, [read, other]: &[String; 2]) -> Result<f64> {
    let brokers = &options.urls.url;
    let mut control = connection::open(&brokers[0], "warren-bench http")?;
    for queue in [read, other] {
        control.call(request::declare_queue(queue, true))?;
    }
    let mut clients = vec![control];
    for broker in brokers.iter().cycle().take(options.consumers.into()) {
        let mut consumer = connection::open(broker, "warren-bench consumer")?;
        consumer.call(request::consume(other, "", true))?;
        clients.push(consumer);
    }
    let vhost = utf8_percent_encode(&brokers[0].vhost, NON_ALPHANUMERIC);
    let rate = match options.resource {
        Resource::Queue => poll(options, &format!("queues/{vhost}/{read}")),
        Resource::Overview => poll(options, "overview"),
    }?;
    for client in clients {
        client.close()?;
    }
    Ok(rate)
}

fn poll(options: &HttpOptions, path: &str) -> Result<f64> {
    let broker = &options.urls.url[0];
    let port = options
        .http_port
        .or_else(|| broker.address.port().checked_add(HTTP_PORT_OFFSET))
        .context("the AMQP port implies no HTTP port; set --http-port")?;
    let url = format!(
        "http://{}/api/{path}",
        SocketAddr::new(broker.address.ip(), port)
    );
    let login = BASE64_STANDARD.encode(format!("{}:{}", broker.user, broker.password));
    // A proxy or a redirect could lead away from loopback.
    let config = ureq::Agent::config_builder().proxy(None).max_redirects(0);
    let agent: ureq::Agent = config
        .timeout_recv_response(Some(REQUEST_TIMEOUT))
        .timeout_recv_body(Some(REQUEST_TIMEOUT))
        .timeout_connect(Some(REQUEST_TIMEOUT))
        .build()
        .into();
    let (started, mut requests) = (Instant::now(), 0_u32);
    while started.elapsed().as_secs() < u64::from(options.seconds) {
        let get = agent
            .get(&url)
            .header("Authorization", format!("Basic {login}"));
        let mut response = get.call().with_context(|| format!("failed to get {url}"))?;
        ensure!(
            response.status().is_success(),
            "{url} returned {}",
            response.status()
        );
        response.body_mut().read_to_vec()?;
        requests += 1;
    }
    Ok(f64::from(requests) / started.elapsed().as_secs_f64())
}
