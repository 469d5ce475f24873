// The dialog that changes the arguments of a queue or an exchange in place.

/** @import { QueueOrExchange } from "../api.js" */
import { path, post, savedStatus, search, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { openDialog } from "./dialog.js";
import { changes, pairsField, readArguments, valuesOf } from "./fields.js";
import { editImpact } from "./losses.js";
import { button, pairs } from "./widgets.js";

export const QUEUE_ARGUMENTS = [
  "x-message-ttl",
  "x-expires",
  "x-max-length",
  "x-max-length-bytes",
  "x-overflow",
  "x-dead-letter-exchange",
  "x-dead-letter-routing-key",
  "x-delivery-limit",
  "x-delivery-rate",
  "x-delivery-burst",
  "x-max-priority",
  "x-single-active-consumer",
  "x-group-by",
  "x-message-deduplication",
  "x-cache-ttl",
  "x-cache-size",
  "x-max-age",
];
const SUGGESTED = { queue: ["x-queue-type", ...QUEUE_ARGUMENTS], exchange: ["alternate-exchange"] };

/** @param {"queue" | "exchange"} kind @param {QueueOrExchange} object */
export const editArgumentsButton = (kind, object) =>
  button("Edit arguments", () => edit(kind, object));

/** @param {QueueOrExchange} object */
export const previousArguments = ({ previous_arguments: previous }) =>
  !!previous && (Object.keys(previous).length > 0 ? pairs(previous) : "none");

/** @param {"queue" | "exchange"} kind @param {QueueOrExchange} object */
function edit(kind, { vhost, name, arguments: current }) {
  const target = () => path`${kind}s/${vhost}/${name}/update`;
  const form = openDialog({
    title: `Edit the arguments of ${kind} “${name}”`,
    verb: "Update",
    scrolls: true,
    body: [
      h("p", "", "Applications can still declare the present arguments, until the next update."),
      pairsField("Arguments", "arguments", SUGGESTED[kind], current),
    ],
    async assess(values, edited) {
      if (edited.arguments === undefined) return { content: false };
      const body = difference(initial, values.arguments);
      return editImpact(await post(`${target()}?dry_run=true`, body));
    },
    async act(values, _, impact) {
      const query = search({ allow_loss: impact.caution ? "true" : undefined });
      return savedStatus(
        await send("POST", target() + query, difference(initial, values.arguments)),
      );
    },
  });
  /** @type {string} */
  const initial = valuesOf(form).arguments;
}

/**
 * Returns a request with only the edited arguments, so that the others keep their AMQP types.
 * @param {string} before @param {string} after
 */
function difference(before, after) {
  const edited = changes(readArguments(before), readArguments(after));
  return {
    arguments: edited,
    remove: Object.keys(edited).filter((key) => edited[key] === undefined),
  };
}
