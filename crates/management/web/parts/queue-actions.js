// Buttons that act on a queue and its messages. Each is shown only if the user has permission.

/** @import { BulkResult, AllowedNames, Queue, ReturnResult } from "../api.js" */
import { ApiError, path, post, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize } from "../lib/format.js";
import { address } from "../lib/view.js";
import { deletionWarning } from "../links/backlog.js";
import { editArgumentsButton } from "./arguments.js";
import { actionButton, destroyButton, openDialog } from "./dialog.js";
import { checkbox, input, select } from "./fields.js";
import { publishButton } from "./publish.js";
import { table } from "./table.js";
import { button } from "./widgets.js";

const REASONS = [["", "Any"], "rejected", "expired", "maxlen", "delivery_limit"];

/** @param {Queue} queue */
const target = (queue, below = "") => path`queues/${queue.vhost}/${queue.name}` + below;
/** @param {Queue} queue */
const describeQueue = (queue) => `queue “${queue.name}” in ${queue.vhost}`;
/** @param {string} verb @param {BulkResult} result */
export const bulkOutcome = (verb, { messages, more }) =>
  `${verb} ${pluralize(messages, "message")}.${more ? " The operation timed out; repeat it for the remaining messages." : ""}`;
/** Returns the field with which a move may displace messages. */
export const allowLossField = () =>
  checkbox("Allow loss: let a full queue drop its oldest messages", "allow_loss");

/** @param {Queue} queue @param {AllowedNames} allowed */
export function queueActions(queue, allowed) {
  const configures = allowed.configure.includes(queue.name) && !queue.exclusive;
  const consequence = `Its messages (${number(queue.messages)}) and bindings will be permanently deleted, and its consumers (${number(queue.consumers)}) will be cancelled.`;
  return [
    allowed.write.includes("amq.default") && publishButton(queue.vhost, "amq.default", queue.name),
    configures && queue.type !== "stream" && pauseButton(queue),
    configures && editArgumentsButton("queue", queue),
    configures &&
      destroyButton(
        "Delete",
        describeQueue(queue),
        consequence,
        () => target(queue),
        address("queues"),
        () => deletionWarning(queue.vhost, (link) => link.queue === queue.name),
      ),
  ];
}

/**
 * The caller must check that the user has read permission on the queue.
 * @param {Queue} queue @param {AllowedNames} allowed
 */
export function messageActions(queue, allowed) {
  const publishes = allowed.write.includes("amq.default");
  const consequence = `Its ready messages (${number(queue.messages_ready)}) will be permanently deleted, as will delayed and parked ones. Unacked messages are not affected.`;
  return [
    publishes && button("Move messages", () => move(queue, "/move")),
    publishes && button("Return dead letters", () => returnDeadLetters(queue)),
    destroyButton("Purge", describeQueue(queue), consequence, () => target(queue, "/contents")),
  ];
}

/**
 * Returns the buttons for the messages that meet the conditions of a search.
 * @param {Queue} queue @param {AllowedNames} allowed @param {object} conditions
 */
export function matchActions(queue, allowed, conditions) {
  const publishes = allowed.write.includes("amq.default");
  return publishes && button("Move matches", () => move(queue, "/move", conditions));
}

/**
 * The caller must check that the user has read permission on the queue.
 * @param {Queue} queue @param {AllowedNames} allowed
 */
export function parkedActions(queue, allowed) {
  const parked = `${pluralize(queue.messages_parked ?? 0, "parked message")} of ${describeQueue(queue)}`;
  const discard = () =>
    openDialog({
      title: `Discard ${parked}?`,
      body: h("p", "", "The messages will be permanently deleted."),
      verb: "Discard",
      destroys: true,
      act: async () =>
        bulkOutcome("Discarded", await (await send("DELETE", target(queue, "/parked"))).json()),
    });
  return [
    actionButton("Return to the queue", () => returnParked(queue)),
    allowed.write.includes("amq.default") &&
      button("Move messages", () => move(queue, "/parked/move")),
    button("Discard", discard, "danger"),
  ];
}

/** @param {Queue} queue */
function pauseButton(queue) {
  return actionButton(queue.paused ? "Resume" : "Pause", async () => {
    await send(queue.paused ? "DELETE" : "PUT", target(queue, "/pause"));
    return queue.paused ? "Resumed." : "Paused.";
  });
}

/**
 * Returns the parked messages for which the queue has room, and asks before it displaces any.
 * @param {Queue} queue
 */
async function returnParked(queue) {
  const run = async (/** @type {boolean} */ allow_loss) =>
    bulkOutcome("Returned", await post(target(queue, "/parked/return"), { allow_loss }));
  try {
    return await run(false);
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409)) throw error;
    openDialog({
      title: `Return the remaining parked messages to the full ${describeQueue(queue)}?`,
      body: h(
        "p",
        "",
        "The queue has reached its length limit, and will drop its oldest messages.",
      ),
      verb: "Return and drop",
      destroys: true,
      act: () => run(true),
    });
    return undefined;
  }
}

/**
 * @param {Queue} queue @param {"/move" | "/parked/move"} route
 * @param {object} [conditions] Those of a search. Without them, all messages are selected.
 */
function move(queue, route, conditions) {
  const all = route === "/move" ? "ready messages" : "parked messages";
  const selected = conditions ? "all messages that match the search" : all;
  openDialog({
    title: `Move ${selected} out of ${describeQueue(queue)}`,
    verb: "Move messages",
    body: [
      input("Destination queue", "queue", { required: true }),
      route === "/move" && input("Count", "count", { type: "number", min: 1, placeholder: "All" }),
      allowLossField(),
    ],
    async act(form) {
      const count = form.count ? Number(form.count) : undefined;
      const body = { ...conditions, queue: form.queue, count, allow_loss: !!form.allow_loss };
      return bulkOutcome("Moved", await post(target(queue, route), body));
    },
  });
}

/** @param {Queue} queue */
function returnDeadLetters(queue) {
  /** @type {(form: Record<string, string>, dry_run: boolean) => Promise<ReturnResult>} */
  const run = ({ reason, allow_loss }, dry_run) =>
    post(target(queue, "/return"), {
      reason: reason || undefined,
      dry_run,
      allow_loss: !!allow_loss,
    });
  openDialog({
    title: `Return the dead letters in ${describeQueue(queue)}`,
    verb: "Return",
    body: [
      h("p", "", "Each message is returned to the queue that dead-lettered it."),
      select("Reason", "reason", REASONS),
      allowLossField(),
    ],
    preview: async (form) => returnPreview(await run(form, true)),
    act: async (form) => bulkOutcome("Returned", await run(form, false)),
  });
}

/** @param {ReturnResult} dryRun */
function returnPreview({ queues, missing, more, bounded_targets = {} }) {
  const gone = Object.keys(missing).join(", ");
  const full = Object.keys(bounded_targets).filter((name) => bounded_targets[name].excess > 0);
  return [
    table(Object.entries(queues), "No messages would be returned.", [
      { title: "Original queue", cell: ([name]) => name },
      { title: more ? "Messages, at least" : "Messages", count: ([, count]) => count },
    ]),
    gone && h("p", "muted", `Dead letters from these deleted queues will not be returned: ${gone}`),
    full.length > 0 && h("p", "failure", `These queues lack room for them: ${full.join(", ")}`),
  ];
}
