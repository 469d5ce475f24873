// The dialogs that move, return or delete a number of messages.

/** @import { BoundedTarget, BulkResult, Queue } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
/** @import { Impact } from "../parts/confirmation.js" */
import { ApiError, get, path, post, request, search } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { messageCount } from "../parts/deletions.js";
import { announceChange, openDialog } from "../parts/dialog.js";
import { checkbox, input, nameInput, select } from "../parts/fields.js";
import { table } from "../parts/table.js";

const REASONS = [["", "Any"], "rejected", "expired", "maxlen", "delivery_limit"];
/** The time for one request of a dry run, after which it can be abandoned. */
const WORK_MS = 1000;

/**
 * Some of a queue's ready messages.
 * @typedef {object} Selection
 * @property {() => Content} render
 * @property {() => object} toRequest
 * @property {boolean} [isEmpty] Whether it has no conditions, and so selects all.
 */

/** @param {Queue} queue */
export const queuePath = (queue, below = "") => path`queues/${queue.vhost}/${queue.name}` + below;
/** @param {Queue} queue */
export const describeQueue = (queue) => `queue “${queue.name}” in ${queue.vhost}`;
/** @param {string} verb @param {BulkResult} result */
export const bulkOutcome = (verb, { messages, more }) =>
  `${verb} ${pluralize(messages, "message")}.${more ? " The operation timed out; repeat it for the remaining messages." : ""}`;
/** Returns the field with which a move may displace messages. */
export const allowLossField = () =>
  checkbox("Allow loss: let a full queue drop its oldest messages", "allow_loss");

/**
 * Fetches one of a queue's counts. It is infinite while the queue has no leader.
 * @param {Queue} queue @param {"ready" | "delayed" | "parked"} set
 */
export async function countOf(queue, set) {
  /** @type {Queue} */
  const present = await get(queuePath(queue));
  return present[`messages_${set}`] ?? Infinity;
}

/** @param {Queue} queue @param {"ready" | "parked"} set @param {Selection} [selection] */
export function move(queue, set, selection) {
  const selected = selection ? "the messages that match the search" : `${set} messages`;
  const target = queuePath(queue, set === "ready" ? "/move" : "/parked/move");
  const hasConditions = !!selection && !selection.isEmpty;
  const limit = (/** @type {Record<string, string>} */ { count }) =>
    count ? Number(count) : undefined;
  openDialog({
    title: `Move ${selected} out of ${describeQueue(queue)}`,
    verb: "Move messages",
    body: [
      selection?.render(),
      nameInput("Destination queue", "queue", { required: true }),
      set === "ready" && input("Count", "count", { type: "number", min: 1, placeholder: "All" }),
      allowLossField(),
    ].flat(2),
    async assess(form, _, signal) {
      const count = limit(form);
      const [available, drops] = await Promise.all([
        hasConditions ? countMatches(queue, selection, signal) : countOf(queue, set),
        moveDisplacement(target, form, () => ({ ...selection?.toRequest(), count }), signal),
      ]);
      const messages = Math.min(available, count ?? Infinity);
      return {
        ...drops,
        content: [h("p", "", `This moves ${messageCount(messages)}.`), drops.content].flat(),
        losses: { ...drops.losses, messages },
      };
    },
    async act(form, _, { losses }) {
      const count = hasConditions ? losses?.messages : limit(form);
      const fields = { queue: form.queue, count, allow_loss: !!form.allow_loss };
      return bulkOutcome("Moved", await post(target, { ...selection?.toRequest(), ...fields }));
    },
  });
}

/** @param {Queue} queue @param {Selection} selection */
export function deleteMatches(queue, selection) {
  openDialog({
    title: `Delete the messages that match the search from ${describeQueue(queue)}?`,
    verb: "Delete messages",
    destroys: true,
    body: selection.render(),
    async assess(_, __, signal) {
      const messages = await countMatches(queue, selection, signal);
      const text = `${pluralize(messages, "message")} will be permanently deleted, and not dead-lettered.`;
      return { content: h("p", "", text), losses: { messages } };
    },
    async act(_, __, { losses }) {
      const body = { ...selection.toRequest(), count: losses?.messages };
      return bulkOutcome("Deleted", await post(queuePath(queue, "/messages/delete"), body));
    },
  });
}

/** @param {Queue} queue */
export function discardParked(queue) {
  openDialog({
    title: `Discard the parked messages of ${describeQueue(queue)}?`,
    body: h("p", "", "The messages will be permanently deleted."),
    verb: "Discard",
    destroys: true,
    async assess() {
      const messages = await countOf(queue, "parked");
      const title = `Discard ${messageCount(messages, "parked message")} of ${describeQueue(queue)}?`;
      return { title, content: false, losses: { messages } };
    },
    act: async () => bulkOutcome("Discarded", await request("DELETE", queuePath(queue, "/parked"))),
  });
}

/**
 * Returns the parked messages for which the queue has room, and asks before it displaces any.
 * @param {Queue} queue
 */
export async function returnParked(queue) {
  const run = async (/** @type {boolean} */ allow_loss) =>
    bulkOutcome("Returned", await post(queuePath(queue, "/parked/return"), { allow_loss }));
  try {
    return await run(false);
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409)) throw error;
    announceChange();
    openDialog({
      title: `Return the remaining parked messages to the full ${describeQueue(queue)}?`,
      verb: "Return and drop",
      destroys: true,
      async assess() {
        const messages = await countOf(queue, "parked");
        const text = `The queue has reached its length limit. It will drop its oldest messages to make room for ${messageCount(messages, "parked message")}.`;
        return { content: h("p", "", text), losses: { messages } };
      },
      act: () => run(true),
    });
    return undefined;
  }
}

/** @param {Queue} queue */
export function returnDeadLetters(queue) {
  const target = queuePath(queue, "/return");
  /** @param {Record<string, string>} form */
  const fields = ({ reason, allow_loss }) => ({
    reason: reason || undefined,
    allow_loss: !!allow_loss,
  });
  openDialog({
    title: `Return the dead letters in ${describeQueue(queue)}`,
    verb: "Return",
    scrolls: true,
    body: [
      h("p", "", "Each message is returned to the queue that dead-lettered it."),
      select("Reason", "reason", REASONS),
      allowLossField(),
    ],
    assess: async (form, _, signal) =>
      returnImpact(await dryRun(target, () => fields(form), signal), !!form.allow_loss),
    act: async (form) => bulkOutcome("Returned", await post(target, fields(form))),
  });
}

/** @param {BulkResult[]} results @param {boolean} allowsLoss @returns {Impact} */
function returnImpact(results, allowsLoss) {
  const byQueue = Map.groupBy(
    results.flatMap(({ queues = {} }) => Object.entries(queues)),
    ([name]) => name,
  );
  const gone = [...new Set(results.flatMap(({ missing = {} }) => Object.keys(missing)))].join(", ");
  const excess = excessByTarget(results);
  const full = excess.map(([name]) => name).join(", ");
  const drops = allowsLoss
    ? displacement(excess)
    : { content: full && h("p", "failure", `These queues lack room for them: ${full}`) };
  const content = [
    table([...byQueue], "No messages would be returned.", [
      { title: "Original queue", cell: ([name]) => name },
      { title: "Messages", count: ([, parts]) => sum(parts, ([, count]) => count) },
    ]),
    gone && h("p", "muted", `Dead letters from these deleted queues will not be returned: ${gone}`),
    drops.content,
  ].flat(2);
  const messages = sum(results, (result) => result.messages);
  return { ...drops, content, losses: { ...drops.losses, messages } };
}

/**
 * Counts the messages that the destination of a move would drop, if the form allows that.
 * @param {string} target @param {Record<string, string>} form
 * @param {() => object} selected @param {AbortSignal} signal @returns {Promise<Impact>}
 */
export async function moveDisplacement(target, { queue, allow_loss }, selected, signal) {
  if (!allow_loss || !queue) return { content: false };
  const results = await dryRun(target, () => ({ ...selected(), queue }), signal);
  return displacement(excessByTarget(results));
}

/** @param {[string, number][]} excess @returns {Impact} */
function displacement(excess) {
  const lines = (/** @type {string} */ verb) =>
    excess.map(([name, count]) => `“${name}” ${verb} about ${pluralize(count, "message")}.`);
  return {
    content: lines("is full, and will drop").map((line) => h("p", "failure", line)),
    losses: Object.fromEntries(excess.map(([name, count]) => [`dropped by ${name}`, count])),
    outcome: lines("dropped").join(" "),
  };
}

/**
 * Returns the targets that lack room, with the number of messages that do not fit. Each request of a
 * dry run has measured its own messages against the whole room.
 * @param {BulkResult[]} results @returns {[string, number][]}
 */
function excessByTarget(results) {
  const all = results.flatMap(({ bounded_targets = {} }) => Object.entries(bounded_targets));
  /** @param {BoundedTarget[]} parts */
  const excess = (parts) => {
    const [{ room_messages = Infinity, room_bytes = Infinity }] = parts;
    const [messages, bytes] = [
      sum(parts, (part) => part.messages),
      sum(parts, (part) => part.bytes),
    ];
    const bySize = bytes > room_bytes ? Math.ceil(messages * (1 - room_bytes / bytes)) : 0;
    return Math.max(
      sum(parts, (part) => part.excess),
      messages - room_messages,
      bySize,
    );
  };
  return [...Map.groupBy(all, ([name]) => name)].flatMap(([name, entries]) => {
    const count = excess(entries.map(([, part]) => part));
    return count > 0 ? [[name, count]] : [];
  });
}

/** @param {Queue} queue @param {Selection} selection @param {AbortSignal} signal */
async function countMatches(queue, selection, signal) {
  const target = queuePath(queue, "/messages/delete");
  const results = await dryRun(target, () => selection.toRequest(), signal);
  return sum(results, (result) => result.messages);
}

/**
 * Runs a dry run to the end of the queue, and returns the result of each request.
 * @param {string} target @param {() => object} fields
 * @param {AbortSignal} signal
 */
async function dryRun(target, fields, signal) {
  /** @type {BulkResult[]} */
  const results = [];
  do {
    signal.throwIfAborted();
    /** @type {{count?: number}} */
    const body = fields();
    const count = body.count && body.count - sum(results, (result) => result.messages);
    const query = search({ from: results.at(-1)?.from, work_ms: WORK_MS });
    results.push(await post(target + query, { ...body, count, dry_run: true }));
  } while (results.at(-1)?.more);
  return results;
}

/** @template T @param {T[]} items @param {(item: T) => number} count */
const sum = (items, count) => items.reduce((total, item) => total + count(item), 0);
