// Buttons that drain or resume a node and rebalance leaders. Each first shows the moves that it
// would cause.

/** @import { DrainPreview, Member, MovePreview } from "../api.js" */
import { get, path, post, search, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { has } from "../lib/session.js";
import { actionButton, openDialog } from "../parts/dialog.js";
import { table } from "../parts/table.js";
import { notice } from "../parts/widgets.js";
import { movesTable } from "./shards.js";

/** @param {Member} node */
export function drainOrResumeButton({ name, being_drained }) {
  if (!has("administrator")) return false;
  return being_drained
    ? actionButton("Resume", () => resume(name))
    : actionButton("Drain", () => drain(name));
}

export const rebalanceButton = () => has("administrator") && actionButton("Rebalance", rebalance);

/** @param {string} name */
async function drain(name) {
  /** @type {DrainPreview} */
  const preview = await get(path`ring/preview/drain/${name}`);
  const { refusal, needs_force: force, queues_in_memory: inMemory } = preview;
  const body = [
    h("p", "", "Its replicas and leaders move to the other nodes. Its clients stay connected."),
    force &&
      notice(
        "bad",
        "Durable queues would have only one replica",
        "One failed disk would then lose their messages. Add or resume another node first.",
      ),
    !force &&
      preview.fewest_replicas === 2 &&
      notice(
        "warn",
        "Durable queues would have two replicas",
        "They will be unavailable if another node stops before this one is resumed.",
      ),
    !!inMemory &&
      notice(
        "warn",
        `${pluralize(inMemory, "queue")} cannot move`,
        "Transient and exclusive queues are kept in the node's memory, and are lost when it stops.",
      ),
    ...previewTables(preview),
  ];
  openDialog({
    title: `Drain node ${name}?`,
    verb: force && !refusal ? "Drain anyway" : "Drain",
    destroys: force,
    isRefused: !!refusal,
    body: refusal ? notice("bad", "The node cannot be drained now", refusal) : body,
    async act() {
      await post(path`cluster/drain/${name}` + search({ force }));
      return `Draining ${name}. Keep it running until its state is “drained”.`;
    },
  });
  return undefined;
}

/** @param {string} name */
async function resume(name) {
  const preview = await get(path`ring/preview/revive/${name}`);
  openDialog({
    title: `Resume node ${name}?`,
    verb: "Resume",
    body: [h("p", "", "The node receives replicas and leaders again."), ...previewTables(preview)],
    async act() {
      await post(path`cluster/revive/${name}`);
      return `Resumed ${name}.`;
    },
  });
  return undefined;
}

async function rebalance() {
  /** @type {MovePreview} */
  const preview = await get("ring/preview/rebalance");
  const isBalanced = !preview.moves.length;
  openDialog({
    title: "Rebalance queue leaders?",
    verb: "Rebalance",
    isRefused: isBalanced,
    body: isBalanced
      ? notice(
          "good",
          "Nothing to move",
          "No leader has been transferred away from a running node.",
        )
      : [
          h("p", "", "Leaders return to their preferred nodes. Clients stay connected."),
          ...previewTables(preview),
        ],
    async act() {
      await send("POST", "rebalance/queues", {});
      return "Rebalancing queue leaders.";
    },
  });
  return undefined;
}

/** @param {MovePreview} preview */
function previewTables({ nodes, moves }) {
  const change = (/** @type {number[]} */ counts) => [...new Set(counts)].join(" → ");
  const shares = table(nodes, "No nodes.", [
    { title: "Node", cell: (node) => node.name },
    { title: "Leaders", cell: (node) => change(node.leaders), end: true },
    { title: "Replicas", cell: (node) => change(node.replicas), end: true },
  ]);
  return [shares, movesTable(moves)].map((content) => h("div", "card", content));
}
