//! The bench step: a short run of `cargo xtask bench`, whose figures do not matter.

use anyhow::{Result, ensure};

use super::skips;
use crate::bench::OUTPUT_FILES;
use crate::bench::rabbitmq::Installation;
use crate::repository::Repository;
use crate::run;

/// These workloads measure each kind of figure but memory, and use all protocols and the plugins.
const WORKLOADS: [&str; 10] = [
    "amqp10-replicated-1k",
    "classic-rpc",
    "http-queue",
    "latency-2000",
    "mqtt-qos1",
    "ordered-1k-keys",
    "replicated-1k-remote",
    "stomp-quorum",
    "stream-replay-100",
    "overload",
];

/// Checks that both clusters start, that the workloads succeed, and that the results are written.
pub fn check(repository: &Repository) -> Result<()> {
    if Installation::find_or_install(repository)?.is_none() {
        return skips::record(
            repository,
            "RabbitMQ is not installed, and micromamba is missing",
        );
    }
    repository.build()?;
    let generator = repository.build_test_binary("warren-bench")?;
    let output = tempfile::tempdir()?;
    let mut bench = repository.command(repository.binaries.join("xtask"));
    bench.args(["bench", "--seconds=1", "--warmup=0", "--rounds=1"]);
    bench.arg("--binaries").arg(&repository.binaries);
    bench.arg("--warren-bench").arg(generator);
    run::execute(bench.arg("--output").arg(output.path()).args(WORKLOADS))?;
    for name in OUTPUT_FILES {
        let text = std::fs::read_to_string(output.path().join(name))?;
        ensure!(text.contains("Stream replay"), "{name} lacks a workload");
    }
    Ok(())
}
