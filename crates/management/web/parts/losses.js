// Shows the lost messages, warnings and overwritten fields in the node's preview of a change.

/** @import { ChangedObject, Preview, QueueLoss } from "../api.js" */
import { h } from "../lib/dom.js";
import { exchangeName, number, pluralize } from "../lib/format.js";

/** The number of queues or objects that a notice lists. */
const LISTED_MAX = 10;

/** @param {QueueLoss[]} [queues] */
export const lostMessages = (queues = []) =>
  listNotice(
    "bad",
    `${pluralize(queues.length, "queue")} would ${queues.some((loss) => loss.refuses_publishes) ? "lose or refuse" : "lose"} messages`,
    queues.map(describeLoss),
  );

/** Lists the effects that may be unintended. @param {string[]} [warnings] */
export const sideEffects = (warnings = []) => listNotice("warn", "Side effects", warnings);

/**
 * Returns a check that refuses a change once if it would lose messages or has a warning, because
 * the user may submit it before its preview appears.
 * @param {string} verb
 */
export function lossGuard(verb) {
  let announced = "";
  return (/** @type {Preview} */ { objects, queues, warnings = [] }) => {
    if (queues.length + warnings.length === 0 || announced === JSON.stringify(objects)) return;
    announced = JSON.stringify(objects);
    const effect = queues.length
      ? `This can remove messages from ${pluralize(queues.length, "queue")}`
      : `Warning: ${warnings[0]}`;
    throw new Error(`${effect}. Press ${verb} again to confirm.`);
  };
}

/** Lists the fields that change in existing objects. @param {ChangedObject[]} [objects] */
export function overwrittenFields(objects = []) {
  const updated = objects.filter(({ before, after }) => before && after);
  const isRight = (/** @type {ChangedObject} */ { kind }) => /^user$|permission$/.test(kind);
  updated.sort((a, b) => Number(isRight(b)) - Number(isRight(a)));
  return listNotice("warn", "Existing objects would change", updated.map(describeUpdate));
}

/** @param {string} tone @param {string} title @param {string[]} lines */
function listNotice(tone, title, lines) {
  if (!lines.length) return undefined;
  const listed = lines.slice(0, LISTED_MAX).map((line) => h("p", "", line));
  const more = lines.length - listed.length;
  return h(
    "div",
    `notice ${tone}`,
    h("strong", "", title),
    listed,
    more > 0 && h("p", "", `and ${number(more)} more`),
  );
}

/** @param {QueueLoss} loss */
function describeLoss(loss) {
  const { expired, overflowed, deleted, accuracy, dead_letter_exchange: exchange } = loss;
  const queue = `“${loss.name}” in ${loss.vhost}`;
  if (accuracy === "unknown") return `${queue} could not be examined, and may lose any number.`;
  const causes = Object.entries({ expired, "over the length limit": overflowed, deleted })
    .filter(([, count]) => count > 0)
    .map(([cause, count]) => `${number(count)} ${cause}`);
  const lost = `${accuracy === "exact" ? "" : "about "}${number(expired + overflowed + deleted)}`;
  const target = exchange === null ? "" : ` Dead letters go to “${exchangeName(exchange)}”.`;
  const effects = [
    causes.length > 0 && `loses ${lost} of ${number(loss.messages)}: ${causes.join(", ")}`,
    loss.at_risk > 0 &&
      `may drop ${number(loss.at_risk)} at its length limit when requeued, delayed or dead-lettered messages arrive`,
    loss.dropped_at_expiry > 0 &&
      `drops up to ${number(loss.dropped_at_expiry)} waiting messages when they expire, instead of dead-lettering them`,
    loss.refuses_publishes && "is at its length limit, and refuses publishes",
    loss.deletes_queue && "is deleted with its bindings if it stays unused",
  ];
  return `${queue} ${effects.filter(Boolean).join("; it ")}.${target}`;
}

/** @param {ChangedObject} object */
function describeUpdate({ kind, vhost, name, before, after, secret_changed }) {
  const fields = Object.keys({ ...Object(before), ...Object(after) }).flatMap((key) => {
    const [old, now] = [before, after].map((side) => JSON.stringify(Object(side)[key] ?? null));
    return old === now ? [] : `${key} from ${old} to ${now}`;
  });
  if (secret_changed) fields.push(kind === "user" ? "password" : "value");
  return `${kind.replace("_", " ")} “${name}”${vhost ? ` in ${vhost}` : ""}: ${fields.join(", ")}`;
}
