// The cluster's troubles in words, each with its remedy; the worst come first.

import { h } from "../lib/dom.js";
/** @import { Cluster, History, Member, Overview, Ring } from "../api.js" */
import { bytes, number, pluralize, rate } from "../lib/format.js";
import { session } from "../lib/session.js";
import { hostsShards, isMajority, isNeededForQuorum, leaderlessCount } from "../lib/shards.js";
import { address } from "../lib/view.js";
import { link, notice } from "./widgets.js";

/** A queue without a consumer is worth a word from this length on. */
const BACKLOG_WARNING_MIN = 1000;

/**
 * @typedef {object} ClusterHealth
 * @property {Overview} overview
 * @property {History} history
 * @property {Member[]} nodes Empty for users who may not see them.
 * @property {Ring | undefined} ring
 * @property {Cluster | undefined} cluster Asked for only while a node is down.
 * @property {string[]} checks The reasons why those of `CHECKS` have failed, or empty texts.
 */

/** Health checks that every user may ask for. */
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
    ? "Every node runs, every shard has a leader, and no publisher is blocked."
    : "This node serves clients, and no publisher is blocked.";
  return all.length ? all : [notice("good", "All is well", summary)];
}

/** @param {number} shards */
export function leaderlessNotice(shards) {
  return notice(
    "bad",
    `${pluralize(shards, "shard")} without a leader`,
    "Their queues take and give nothing. If that lasts, start the nodes that are down: a shard needs a majority of its replicas.",
  );
}

/** @param {ClusterHealth} health In a large cluster, not every node votes. */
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
      "This node reaches no majority of the cluster",
      "Start the nodes that are down with their data folders, or mend the network to them. Until then, none can be forgotten or replaced.\nIf their data is lost, restore all nodes from one backup, or start all with empty folders and import your definitions, without messages. “Backup and restore” in the manual has the steps.",
    );
  if (unhealthy)
    yield notice(
      "bad",
      "This node serves no clients",
      `It says: ${unhealthy}. Use another node, and start those that are down.`,
    );
  if (!session.vhosts.length)
    yield notice(
      "warn",
      "You have permissions in no virtual host",
      "Queues and exchanges stay hidden from you until an administrator gives you some.",
    );
  if (leaderlessCount(ring)) yield leaderlessNotice(leaderlessCount(ring));
  if (expiry)
    yield notice(
      "warn",
      "A certificate of this node expires within two weeks",
      "Renew it: links and clients refuse one that has expired.",
    );
  // Monitors are told node by node.
  if (nodes.length) return;
  if (alarm)
    yield notice(
      "bad",
      "Publishers are blocked",
      "A node is low on memory or disk. Consume or purge long queues, and tell an operator.",
    );
  if (overview.silent_nodes.length)
    yield notice(
      "warn",
      "A node does not answer",
      "The numbers lack its queues until others take them over.",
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
        ? "Start it again with its data folder: the nodes that run cannot take its place."
        : `Start it again, and stop no other node meanwhile. If it is gone for good, run “warrenctl cluster forget ${name}”.`,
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
      `${name} is low on disk: publishers are blocked`,
      `Make room until more than ${bytes(node.disk_free_limit)} are free.`,
    );
  // Of the node that is asked, its own reason has been told.
  if (!node.serves_clients && !(unhealthy && name === session.node))
    yield notice(
      "warn",
      `${name} is catching up or cut off`,
      "It serves no clients meanwhile. If that lasts, read its log.",
    );
  if (node.fd_total && node.fd_used > 0.9 * node.fd_total)
    yield notice(
      "warn",
      `${name} is running out of file descriptors`,
      "Raise its limit of open files, or look for clients that leak connections.",
    );
  if (node.being_drained && hostsShards(ring, name))
    yield notice("warn", `${name} is being drained`, [
      "Keep it running until its shards have left. The ",
      link("ring"),
      " shows their moves.",
    ]);
  else if (node.being_drained)
    yield notice(
      "warn",
      `${name} is drained`,
      `After the maintenance, run “warrenctl cluster revive ${name}”.`,
    );
  for (const other of nodes.filter((other) => other.running && other.name > name)) {
    if (node.cluster_links.some((link) => link.name === other.name)) continue;
    yield notice(
      "warn",
      `${name} has no link to ${other.name}`,
      "Check that UDP passes between their cluster ports.",
    );
  }
}

/** @param {ClusterHealth} health */
function* messageProblems({ overview, history, checks: [, , , parked] }) {
  if (parked) {
    const href = `${address("queues")}?sort=messages_parked&reverse=true`;
    yield notice("warn", "Messages are parked", [
      "They could be neither delivered nor dead-lettered. Open ",
      h("a", { href }, "their queues"),
      " to return, move or discard them.",
    ]);
  }
  const dropped = rate(overview.message_stats, "drop_unroutable");
  if (dropped >= 0.1)
    yield notice("warn", `Messages that reach no queue are dropped: ${number(dropped)} a second`, [
      "Try their routing key in the ",
      link("topology"),
      ", then add a binding or an alternate exchange.",
    ]);
  const unconsumed = history.busiest.filter(
    (q) => q.ready >= BACKLOG_WARNING_MIN && !q.consumers && !q.deliver,
  );
  for (const { vhost, name, ready } of unconsumed.slice(0, 3)) {
    yield notice("warn", `${number(ready)} messages wait without a consumer`, [
      "Start a consumer of ",
      link("queues", vhost, name),
      ", or bound its length with a policy.",
    ]);
  }
}
