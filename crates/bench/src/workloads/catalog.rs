//! The named workloads of `warren-bench compare`.

use super::Figure::{
    Confirms, Cpu, Declarations, Deliveries, LatencyMedian, LatencyP99, Memory, Messages, Requests,
    RoundTrips,
};
use super::Nodes::{All, First, Several};
use super::{Figure, Nodes, Workload, overload};

/// Completes a load on quorum queues, with confirms and acknowledgements.
macro_rules! replicated {
    ($locator:literal, $options:literal) => {
        concat!(
            "load --queue-type quorum --confirm 1000 --leader-locator ",
            $locator,
            " ",
            $options
        )
    };
}

const LATENCY: &[Figure] = &[LatencyMedian, LatencyP99, Cpu];

/// The workloads of the manual's comparison with RabbitMQ. The idle broker is measured first,
/// before other workloads leave it anything to clean up, and overload is measured last.
/// The crate's `README.md` says where each one's queues are led.
#[rustfmt::skip]
pub const MANUAL: &[Workload] = &[
    workload("idle", "No clients", All, &[Cpu], "idle"),
    workload("transient-1k-local", "Non-durable queue, 1 KiB", First, &[Deliveries], "load --transient --prefetch 0 --size 1024"),
    workload("transient-1k-remote", "Non-durable queue, clients on other nodes, 1 KiB", Several, &[Deliveries], "load --transient --prefetch 0 --size 1024 --leader-locator client-local"),
    workload("replicated-16", "Quorum queue, 16 B", First, &[Confirms], replicated!("client-local", "--multi-ack")),
    workload("replicated-1k", "Quorum queue, 1 KiB", First, &[Confirms], replicated!("client-local", "--multi-ack --size 1024")),
    workload("replicated-1k-remote", "Quorum queue, clients on other nodes, 1 KiB", Several, &[Confirms], replicated!("client-local", "--multi-ack --size 1024")),
    workload("replicated-1k-spread", "Six quorum queues, clients on all nodes, 1 KiB", Several, &[Confirms], replicated!("balanced", "--multi-ack --size 1024 --queues 6 --producers 6 --consumers 6")),
    workload("replicated-fanout-10", "Fanout to ten quorum queues, 1 KiB", First, &[Deliveries], "load --queue-type quorum --confirm 1000 --multi-ack --size 1024 --exchange-type fanout --queues 10 --consumers 10"),
    workload("replicated-topic-10k", "Topic, 10,000 bindings to ten quorum queues, 1 KiB", First, &[Confirms], "load --queue-type quorum --confirm 1000 --multi-ack --size 1024 --exchange-type topic --bindings 10000 --queues 10 --consumers 10"),
    workload("amqp10-replicated-1k", "Quorum queue over AMQP 1.0, 1 KiB", First, &[Confirms], "amqp10"),
    workload("mqtt-qos0", "MQTT at QoS 0, 100 B", First, &[Deliveries], "pubsub mqtt-qos0"),
    workload("mqtt-qos1", "MQTT at QoS 1, one persistent session, 100 B", First, &[Deliveries], "pubsub mqtt-qos1"),
    workload("mqtt-qos1-20", "MQTT at QoS 1, 20 persistent sessions, 100 B", First, &[Deliveries], "pubsub mqtt-qos1 --pairs 20"),
    workload("stomp-classic", "STOMP with receipts, classic queue, 100 B", First, &[Deliveries], "pubsub stomp-classic"),
    workload("stomp-quorum", "STOMP with receipts, quorum queue, 100 B", First, &[Deliveries], "pubsub stomp-quorum"),
    workload("ordered-1k-keys", "1,000 keys in order, 16 consumers, 1 KiB", All, &[Deliveries], "groups"),
    workload("latency-2000", "Quorum queue at 2,000 messages/s", First, LATENCY, replicated!("client-local", "--size 1024 --rate 2000")),
    workload("declare-quorum-queues", "Quorum queues, one at a time", First, &[Declarations], "declare queues --queue-type quorum --count 300"),
    workload("declare-bindings", "Bindings, one at a time", First, &[Declarations], "declare bindings --count 20000"),
    workload("stream-publish-100", "Stream publishing, 100 B", First, &[Confirms], "stream publish"),
    workload("stream-publish-1k", "Stream publishing, 1 KiB", First, &[Confirms], "stream publish --size 1024"),
    workload("stream-replay-100", "Stream replay, 100 B", First, &[Deliveries], "stream replay"),
    workload("stream-replay-1k", "Stream replay, 1 KiB", First, &[Deliveries], "stream replay --size 1024"),
    workload("stream-replay-amqp-100", "Stream replay over AMQP, 100 B", First, &[Deliveries], "stream replay-amqp"),
    workload("classic-confirm-each", "Classic queue, one confirm at a time", First, &[Confirms], "sequential confirm-each --queue-type classic"),
    workload("classic-declare-publish", "Classic queue, declare before each publish", First, &[Messages], "sequential declare-publish --queue-type classic"),
    workload("classic-prefetch-1", "Classic queue, prefetch 1", First, &[Deliveries], "sequential prefetch-1 --queue-type classic"),
    workload("classic-get-ack", "Classic queue, get and ack", First, &[Deliveries], "sequential get-ack --queue-type classic"),
    workload("classic-get-no-ack", "Classic queue, get without acks", First, &[Deliveries], "sequential get-no-ack --queue-type classic"),
    workload("classic-rpc", "Classic queue, RPC", First, &[RoundTrips], "sequential rpc --queue-type classic"),
    workload("classic-latency-1000", "Classic queue at 1,000 messages/s without confirms", First, &[LatencyMedian, Cpu], "load --queue-type classic --size 1024 --rate 1000"),
    workload("classic-latency-1000-remote", "Remote classic queue at 1,000/s without confirms", Several, &[LatencyMedian, Cpu], "load --queue-type classic --leader-locator client-local --size 1024 --rate 1000"),
    workload("classic-prefetch-1-remote", "Classic queue, clients on another node, prefetch 1", Several, &[Deliveries], "sequential prefetch-1 --queue-type classic --leader-locator client-local --remote"),
    workload("classic-get-ack-remote", "Classic queue, clients on another node, get and ack", Several, &[Deliveries], "sequential get-ack --queue-type classic --leader-locator client-local --remote"),
    workload("classic-rpc-remote", "Classic queue, clients on another node, RPC", Several, &[RoundTrips], "sequential rpc --queue-type classic --leader-locator client-local --remote"),
    workload("classic-1k", "Classic queue, default placement, 1 KiB", First, &[Confirms], "load --queue-type classic --confirm 1000 --prefetch 1000 --multi-ack --size 1024"),
    workload("classic-64k", "Classic queue, default placement, 64 KiB", First, &[Confirms], "load --queue-type classic --confirm 20 --prefetch 20 --multi-ack --size 65536"),
    workload("classic-1m", "Classic queue, default placement, 1 MiB", First, &[Confirms], "load --queue-type classic --confirm 4 --prefetch 4 --multi-ack --size 1048576"),
    workload("classic-fanout-10", "Fanout to ten classic queues, 1 KiB", First, &[Deliveries], "load --queue-type classic --confirm 1000 --multi-ack --size 1024 --exchange-type fanout --queues 10 --consumers 10"),
    workload("classic-topic-10k", "Topic, 10,000 bindings to ten classic queues, 1 KiB", First, &[Confirms], "load --queue-type classic --confirm 1000 --multi-ack --size 1024 --exchange-type topic --bindings 10000 --queues 10 --consumers 10"),
    workload("quorum-confirm-each", "Quorum queue, one confirm at a time", First, &[Confirms], "sequential confirm-each --queue-type quorum"),
    workload("quorum-declare-publish", "Quorum queue, declare before each publish", First, &[Messages], "sequential declare-publish --queue-type quorum"),
    workload("quorum-prefetch-1", "Quorum queue, prefetch 1", First, &[Deliveries], "sequential prefetch-1 --queue-type quorum"),
    workload("quorum-get-ack", "Quorum queue, get and ack", First, &[Deliveries], "sequential get-ack --queue-type quorum"),
    workload("quorum-get-no-ack", "Quorum queue, get without acks", First, &[Deliveries], "sequential get-no-ack --queue-type quorum"),
    workload("quorum-rpc", "Quorum queue, RPC", First, &[RoundTrips], "sequential rpc --queue-type quorum"),
    workload("quorum-64k", "Quorum queue, default placement, 64 KiB", First, &[Confirms], "load --queue-type quorum --confirm 20 --prefetch 20 --multi-ack --size 65536"),
    workload("quorum-1m", "Quorum queue, default placement, 1 MiB", First, &[Confirms], "load --queue-type quorum --confirm 4 --prefetch 4 --multi-ack --size 1048576"),
    workload("quorum-1m-remote", "Quorum queue, clients on other nodes, 1 MiB", Several, &[Confirms], "load --queue-type quorum --leader-locator client-local --confirm 4 --prefetch 4 --multi-ack --size 1048576"),
    workload("http-queue", "One queue over HTTP, beside 1,000 consumers", All, &[Requests], "http queue"),
    workload("http-overview", "The overview over HTTP, beside 1,000 consumers", All, &[Requests], "http overview"),
    workload("overload", "Overload of quorum queues, 1 KiB", All, overload::FIGURES, "overload"),
];

/// The other workloads.
#[rustfmt::skip]
pub const OTHERS: &[Workload] = &[
    workload("transient-16", "Non-durable queue, 16 B", All, &[Deliveries], "load --transient --prefetch 0"),
    workload("transient-16-8q", "Eight non-durable queues, 16 B", All, &[Deliveries], "load --transient --prefetch 0 --queues 8 --producers 2 --consumers 2"),
    workload("transient-1k", "Non-durable queue, clients on any node, 1 KiB", All, &[Deliveries], "load --transient --prefetch 0 --size 1024"),
    workload("confirmed-16", "Durable queue, 16 B", All, &[Deliveries], "load --confirm 2000 --prefetch 2000 --multi-ack"),
    workload("confirmed-1k", "Durable queue, 1 KiB", All, &[Deliveries], "load --confirm 2000 --prefetch 2000 --multi-ack --size 1024"),
    workload("latency-200", "Quorum queue at 200 messages/s", First, LATENCY, replicated!("client-local", "--size 1024 --rate 200")),
    workload("quorum-1k", "Quorum queue, default placement, 1 KiB", First, &[Confirms], "load --queue-type quorum --confirm 1000 --prefetch 1000 --multi-ack --size 1024"),
    workload("topic-10", "Topic, ten bindings to non-durable queues", All, &[Deliveries], "load --transient --prefetch 0 --exchange-type topic --queues 10 --bindings 10"),
    workload("topic-10k-bindings", "Topic, 10,000 bindings to non-durable queues", All, &[Deliveries], "load --transient --prefetch 0 --exchange-type topic --queues 10 --bindings 10000"),
    workload("fanout-10", "Fanout to ten non-durable queues", All, &[Deliveries], "load --transient --prefetch 0 --exchange-type fanout --queues 10"),
    workload("declare-bindings-pipelined", "Bindings, pipelined", First, &[Declarations], "declare bindings-pipelined --count 20000"),
    workload("declare-queues", "Durable queues, one at a time", First, &[Declarations], "declare queues --count 5000"),
    workload("rules-none", "Quorum queue without settings", First, &[Messages], "rules none"),
    workload("rules-idle", "Limits that never trigger", First, &[Messages], "rules idle"),
    workload("dead-by-reject", "Dead-lettering of rejected messages", First, &[Messages], "rules reject"),
    workload("dead-by-ttl", "Dead-lettering of expired messages", First, &[Messages], "rules ttl"),
    workload("dead-by-length", "Dead-lettering on overflow", First, &[Messages], "rules length"),
    workload("priorities", "Five priorities", First, &[Messages], "rules priorities"),
    workload("calls-1", "Direct reply-to, one caller", All, &[RoundTrips], "calls"),
    workload("calls-100", "Direct reply-to, 100 callers", All, &[RoundTrips], "calls --callers 100"),
    workload("amqp10-idle", "Idle AMQP 1.0 connections", First, &[Memory], "amqp10-idle"),
    workload("stream-replay-amqp-1k", "Stream replay over AMQP, 1 KiB", First, &[Deliveries], "stream replay-amqp --size 1024"),
];

const fn workload(
    name: &'static str,
    title: &'static str,
    nodes: Nodes,
    figures: &'static [Figure],
    command: &'static str,
) -> Workload {
    Workload {
        name,
        title,
        nodes,
        figures,
        command,
    }
}

/// Returns every workload.
pub fn all() -> impl Iterator<Item = Workload> {
    MANUAL.iter().chain(OTHERS).copied()
}

/// Returns the workload with this name.
///
/// # Errors
/// The error lists the valid names.
pub fn find(name: &str) -> Result<Workload, String> {
    all().find(|workload| workload.name == name).ok_or_else(|| {
        let names: Vec<_> = all().map(|workload| workload.name).collect();
        format!("no such workload; choose from {}", names.join(", "))
    })
}

/// Returns each workload's command line, for `--help`.
pub fn help() -> String {
    let lines = |workloads: &[Workload]| -> String {
        let line = |workload: &Workload| format!("  {:<28}{}\n", workload.name, workload.command);
        workloads.iter().map(line).collect()
    };
    format!(
        "Each workload is a command of this program. The manual's comparison has these:\n{}\nOthers:\n{}\n\
         Example: warren-bench compare --base 127.0.0.1:5672 --other 127.0.0.1:5673 transient-16 confirmed-1k",
        lines(MANUAL),
        lines(OTHERS)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Command;

    #[test]
    fn latencies_are_measured_for_at_least_ten_thousand_messages() {
        let seconds = |name, requested| {
            let workload = find(name).unwrap();
            let Command::Load(load) = workload.parse().unwrap() else {
                panic!("{name} should be a load")
            };
            workload.seconds_of_load(&load, requested)
        };
        assert_eq!(seconds("latency-200", 3), 50);
        assert_eq!(seconds("latency-2000", 3), 5);
        assert_eq!(seconds("latency-2000", 8), 8);
        assert_eq!(seconds("replicated-1k", 3), 3);
    }

    #[test]
    fn every_workload_has_a_unique_name_and_a_command_that_measures_its_figures() {
        for workload in all() {
            assert_eq!(find(workload.name), Ok(workload));
            match workload.parse().unwrap() {
                Command::Load(load) => {
                    assert!(load.confirm > 0 || !workload.figures.contains(&Confirms));
                }
                Command::Overload(_) => assert_eq!(workload.figures, overload::FIGURES),
                Command::Compare(_) => panic!("{workload:?}"),
                Command::Idle(_) => assert_eq!(workload.figures, [Cpu]),
                Command::Amqp10Idle(_) => assert_eq!(workload.figures, [Memory]),
                Command::Amqp10(_)
                | Command::Pubsub(_)
                | Command::Declare(_)
                | Command::Sequential(_)
                | Command::Http(_)
                | Command::Rules(_)
                | Command::Groups(_)
                | Command::Calls(_)
                | Command::Stream(_) => {
                    assert!(matches!(workload.figures, [rate] if !rate.is_cost()));
                }
            }
        }
    }
}
