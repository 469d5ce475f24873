// Notices about cluster problems, each with a remedy, most severe first.

import { h } from "../lib/dom.js";
/** @import { Cluster, History, Member, Overview, Ring } from "../api.js" */
import { bytes, number, pluralize, rate } from "../lib/format.js";
import { session } from "../lib/session.js";
import { hostsShards, isMajority, isNeededForQuorum, leaderlessCount } from "../lib/shards.js";
import { address } from "../lib/view.js";
import { link, notice } from "./widgets.js";

/** Minimum number of ready messages at which a queue without consumers triggers a warning. */
const BACKLOG_WARNING_MIN = 1000;

/**
 * @typedef {object} ClusterHealth
 * @property {Overview} overview
 * @property {History} history
 * @property {Member[]} nodes Empty without the monitoring tag.
 * @property {Ring | undefined} ring
 * @property {Cluster | undefined} cluster Fetched only while a node is down.
 * @property {string[]} checks Failure reason for each entry of `CHECKS`; empty if the check passed.
 */

/** Health checks that are available to every user. */
export const CHECKS = [
  "health",
  "health/checks/alarms",
  "health/checks/certificate-expiration/2/weeks",
  "health/checks/parked-messages",
];

/** @param {ClusterHealth} health */
export function problems(health) {
  const all = [
    ...clusterProblems(health),
    ...health.nodes.flatMap((node) => [...nodeProblems(node, health)]),
    ...messageProblems(health),
  ];
  all.sort((a, b) => Number(b.matches(".bad")) - Number(a.matches(".bad")));
  const summary = health.nodes.length
    ? "All nodes are running, every shard has a leader, and no publishers are blocked."
    : "This node is serving clients, and no publishers are blocked.";
  return all.length ? all : [notice("good", "No problems detected", summary)];
}

/** @param {number} shards */
export function leaderlessNotice(shards) {
  return notice(
    "bad",
    `${pluralize(shards, "shard")} without a leader`,
    "Queues in these shards cannot accept or deliver messages. If this persists, start the nodes that are down: a shard needs a majority of its replicas.",
  );
}

/**
 * Whether the metadata group lacks a quorum. In a large cluster only some nodes vote.
 * @param {ClusterHealth} health
 */
function lacksMajority({ cluster, nodes }) {
  if (!cluster) return false;
  const running = new Set(nodes.filter(({ running }) => running).map(({ name }) => name));
  return !isMajority(
    running,
    cluster.members.filter(({ voter }) => voter).map(({ name }) => name),
  );
}

/** @param {ClusterHealth} health */
function* clusterProblems(health) {
  const {
    checks: [unhealthy, alarm, expiry],
    nodes,
    ring,
    overview,
  } = health;
  if (lacksMajority(health))
    yield notice(
      "bad",
      "This node cannot reach a majority of the cluster",
      "Restart the nodes that are down with their data directories, or restore network connectivity to them. Until then, no node can be forgotten or replaced.\nIf their data is lost, restore all nodes from one backup, or start all nodes with empty data directories and import your definitions, which do not include messages. See “Backup and restore” in the manual.",
    );
  if (unhealthy)
    yield notice(
      "bad",
      "This node is not serving clients",
      `Reason: ${unhealthy}. Use another node, and start the nodes that are down.`,
    );
  if (!session.vhosts.length)
    yield notice(
      "warn",
      "You have no access to any virtual host",
      "Ask an administrator to grant you permissions. Until then you cannot see queues or exchanges.",
    );
  if (leaderlessCount(ring)) yield leaderlessNotice(leaderlessCount(ring));
  if (expiry)
    yield notice(
      "warn",
      "A certificate of this node expires within two weeks",
      "Renew it: peers and clients reject expired certificates.",
    );
  // Users with the monitoring tag get per-node notices instead of those below.
  if (nodes.length) return;
  if (alarm)
    yield notice(
      "bad",
      "Publishers are blocked",
      "A node is low on memory or disk space. Consume or purge long queues, and notify an operator.",
    );
  if (overview.silent_nodes.length)
    yield notice(
      "warn",
      "A node is not responding",
      "The totals exclude its queues until other nodes take them over.",
    );
}

/** @param {Member} node @param {ClusterHealth} health */
function* nodeProblems(node, health) {
  const {
    nodes,
    ring,
    checks: [unhealthy],
  } = health;
  const { name } = node;
  if (!node.running) {
    yield notice(
      "bad",
      `${name} is down`,
      lacksMajority(health) || isNeededForQuorum(ring, name)
        ? "Restart it with its data directory: the running nodes cannot replace it without a quorum."
        : `Restart it, and do not stop other nodes until it is back. If it is permanently lost, run “warrenctl cluster forget ${name}”.`,
    );
    return;
  }
  if (node.mem_alarm)
    yield notice(
      "bad",
      `${name} is low on memory: publishers are blocked`,
      "Consume or purge the longest queues, or raise the node's memory limit.",
    );
  if (node.disk_free_alarm)
    yield notice(
      "bad",
      `${name} is low on disk space: publishers are blocked`,
      `Free up disk space until more than ${bytes(node.disk_free_limit)} is available.`,
    );
  // `clusterProblems` has already reported this for the node that serves the UI.
  if (!node.serves_clients && !(unhealthy && name === session.node))
    yield notice(
      "warn",
      `${name} is catching up or partitioned`,
      "It is not serving clients. If this persists, check its log.",
    );
  if (node.fd_total && node.fd_used > 0.9 * node.fd_total)
    yield notice(
      "warn",
      `${name} is running out of file descriptors`,
      "Raise its open file limit, or look for clients that leak connections.",
    );
  if (node.being_drained && hostsShards(ring, name))
    yield notice("warn", `${name} is being drained`, [
      "Keep it running until its shards have moved to other nodes. The ",
      link("ring"),
      " shows the progress.",
    ]);
  else if (node.being_drained)
    yield notice(
      "warn",
      `${name} is drained`,
      `After maintenance, run “warrenctl cluster revive ${name}”.`,
    );
  for (const other of nodes.filter((other) => other.running && other.name > name)) {
    if (node.cluster_links.some((link) => link.name === other.name)) continue;
    yield notice(
      "warn",
      `${name} has no link to ${other.name}`,
      "Check that UDP traffic is allowed between their cluster ports.",
    );
  }
}

/** @param {ClusterHealth} health */
function* messageProblems({ overview, history, checks: [, , , parked] }) {
  if (parked) {
    const href = `${address("queues")}?sort=messages_parked&reverse=true`;
    yield notice("warn", "Messages are parked", [
      "These messages could be neither delivered nor dead-lettered. Open ",
      h("a", { href }, "their queues"),
      " to return, move or discard them.",
    ]);
  }
  const dropped = rate(overview.message_stats, "drop_unroutable");
  if (dropped >= 0.1)
    yield notice("warn", `Unroutable messages are being dropped: ${number(dropped)} per second`, [
      "Trace their routing key in the ",
      link("topology"),
      ", then add a binding or an alternate exchange.",
    ]);
  const unconsumed = history.busiest.filter(
    (q) => q.ready >= BACKLOG_WARNING_MIN && !q.consumers && !q.deliver,
  );
  for (const { vhost, name, ready } of unconsumed.slice(0, 3)) {
    yield notice("warn", `${number(ready)} messages are ready in a queue with no consumers`, [
      "Start a consumer on ",
      link("queues", vhost, name),
      ", or limit its length with a policy.",
    ]);
  }
}
