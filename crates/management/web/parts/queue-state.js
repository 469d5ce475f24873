// The state of a queue for people. As in RabbitMQ, the API's `state` is `running` whenever the queue
// has a leader, even if it accepts or delivers nothing.

/** @import { Queue } from "../api.js" */
import { h } from "../lib/dom.js";
import { state } from "./widgets.js";

/** @param {Queue} queue */
function namesOf(queue) {
  const flags = /** @type {const} */ (["full", "paused", "throttled"]);
  const names = flags.filter((flag) => queue[flag]);
  return queue.state === "running" && names.length ? names : [queue.state];
}

/** @param {Queue} queue */
export const isUnhindered = (queue) => namesOf(queue)[0] === "running";

/** @param {Queue} queue */
export const queueState = (queue) => h("span", "row", namesOf(queue).map(state));
