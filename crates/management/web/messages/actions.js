// Buttons that move or delete one ready message.

/** @import { AllowedNames, BulkResult, Message, Queue } from "../api.js" */
import { path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { openDialog } from "../parts/dialog.js";
import { nameInput } from "../parts/fields.js";
import { button } from "../parts/widgets.js";
import { allowLossField, bulkOutcome, moveDisplacement } from "./bulk.js";

const EXCERPT_CHARS = 200;

/**
 * The caller must check that the user has read permission on the queue.
 * @param {Queue} queue @param {AllowedNames} allowed @param {Message} message
 */
export function singleMessageActions({ vhost, name }, allowed, { id, payload }) {
  if (!id) return false;
  /** @type {(verb: string, route: string, fields?: object) => Promise<string>} */
  const apply = async (verb, route, fields) => {
    /** @type {BulkResult} */
    const result = await post(path`queues/${vhost}/${name}/` + route, { id, ...fields });
    if (!result.messages)
      throw new Error("The message is no longer ready: it has been delivered or removed.");
    return bulkOutcome(verb, result);
  };
  const excerpt = () => h("pre", "", payload.slice(0, EXCERPT_CHARS));
  const move = () =>
    openDialog({
      title: `Move this message out of queue “${name}” in ${vhost}`,
      body: [
        excerpt(),
        nameInput("Destination queue", "queue", { required: true }),
        allowLossField(),
      ],
      verb: "Move message",
      assess: (form, _, signal) =>
        moveDisplacement(path`queues/${vhost}/${name}/move`, form, () => ({ id }), signal),
      act: (form) => apply("Moved", "move", { queue: form.queue, allow_loss: !!form.allow_loss }),
    });
  const remove = () =>
    openDialog({
      title: `Delete this message from queue “${name}” in ${vhost}?`,
      body: [excerpt(), h("p", "", "It will be permanently deleted, and not dead-lettered.")],
      verb: "Delete message",
      destroys: true,
      act: () => apply("Deleted", "messages/delete"),
    });
  return [
    allowed.write.includes("amq.default") && button("Move message", move),
    button("Delete message", remove, "danger"),
  ];
}
