// The buttons that act on a queue and its messages, as far as the user may press them.

/** @import { BulkResult, AllowedNames, Queue, ReturnResult } from "../api.js" */
import { path, post, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize } from "../lib/format.js";
import { address } from "../lib/view.js";
import { actionButton, destroyButton, openDialog } from "./dialog.js";
import { input, select } from "./fields.js";
import { publishButton } from "./publish.js";
import { table } from "./table.js";
import { button } from "./widgets.js";

const REASONS = [["", "Any"], "rejected", "expired", "maxlen", "delivery_limit"];

/** @param {Queue} queue */
const target = (queue, below = "") => path`queues/${queue.vhost}/${queue.name}` + below;
/** @param {Queue} queue */
const describeQueue = (queue) => `queue “${queue.name}” in ${queue.vhost}`;
/** @param {string} verb @param {BulkResult} result */
const outcome = (verb, { messages, more }) =>
  `${verb} ${pluralize(messages, "message")}.${more ? " Time ran out: repeat it for the rest." : ""}`;

/** @param {Queue} queue @param {AllowedNames} allowed */
export function queueActions(queue, allowed) {
  const configures = allowed.configure.includes(queue.name) && !queue.exclusive;
  const consequence = `Its messages (${number(queue.messages)}) and bindings are lost for good, and its consumers (${number(queue.consumers)}) are cancelled.`;
  return [
    allowed.write.includes("amq.default") && publishButton(queue.vhost, "amq.default", queue.name),
    configures && pauseButton(queue),
    configures &&
      destroyButton(
        "Delete",
        describeQueue(queue),
        consequence,
        () => target(queue),
        address("queues"),
      ),
  ];
}

/** @param {Queue} queue @param {AllowedNames} allowed Its user reads the queue. */
export function messageActions(queue, allowed) {
  const publishes = allowed.write.includes("amq.default");
  const consequence = `Its ready messages (${number(queue.messages_ready)}) are lost for good. Those that consumers hold stay.`;
  return [
    publishes && button("Move", () => move(queue, "/move")),
    publishes && button("Return dead letters", () => returnDeadLetters(queue)),
    destroyButton("Purge", describeQueue(queue), consequence, () => target(queue, "/contents")),
  ];
}

/** @param {Queue} queue @param {AllowedNames} allowed Its user reads the queue. */
export function parkedActions(queue, allowed) {
  const parked = `${pluralize(queue.messages_parked ?? 0, "parked message")} of ${describeQueue(queue)}`;
  const discard = () =>
    openDialog({
      title: `Discard ${parked}?`,
      body: h("p", "", "They are lost for good."),
      verb: "Discard",
      destroys: true,
      act: async () =>
        outcome("Discarded", await (await send("DELETE", target(queue, "/parked"))).json()),
    });
  return [
    actionButton("Return to the queue", async () =>
      outcome("Returned", await post(target(queue, "/parked/return"))),
    ),
    allowed.write.includes("amq.default") && button("Move", () => move(queue, "/parked/move")),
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

/** @param {Queue} queue @param {"/move" | "/parked/move"} route */
function move(queue, route) {
  openDialog({
    title: `Move ${route === "/move" ? "ready" : "parked"} messages out of ${describeQueue(queue)}`,
    verb: "Move",
    body: [
      input("To queue", "queue", { required: true }),
      route === "/move" &&
        input("How many", "count", { type: "number", min: 1, placeholder: "All" }),
    ],
    async act(form) {
      const count = form.count ? Number(form.count) : undefined;
      return outcome("Moved", await post(target(queue, route), { queue: form.queue, count }));
    },
  });
}

/** @param {Queue} queue */
function returnDeadLetters(queue) {
  /** @type {(reason: string, dry_run: boolean) => Promise<ReturnResult>} */
  const run = (reason, dry_run) =>
    post(target(queue, "/return"), { reason: reason || undefined, dry_run });
  openDialog({
    title: `Return the dead letters in ${describeQueue(queue)}`,
    verb: "Return",
    body: [
      h("p", "", "Each goes back to the queue where it died."),
      select("Reason", "reason", REASONS),
    ],
    preview: async ({ reason }) => returnPreview(await run(reason, true)),
    act: async ({ reason }) => outcome("Returned", await run(reason, false)),
  });
}

/** @param {ReturnResult} dryRun */
function returnPreview({ queues, missing, more }) {
  const gone = Object.keys(missing).join(", ");
  return [
    table(Object.entries(queues), "No message would go back.", [
      { title: "Back to", cell: ([name]) => name },
      { title: more ? "Messages, at least" : "Messages", count: ([, count]) => count },
    ]),
    gone && h("p", "muted", `Dead letters of queues that are gone stay here: ${gone}`),
  ];
}
