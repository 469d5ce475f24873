// Dialog that publishes one message.

import { path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { milliseconds } from "../lib/units.js";
import { openDialog } from "./dialog.js";
import {
  checkbox,
  field,
  nameInput,
  pairsField,
  readHeaders,
  readPairs,
  splitPairs,
} from "./fields.js";
import { button } from "./widgets.js";

const SUGGESTED_PROPERTIES = [
  "content_type",
  "message_id",
  "correlation_id",
  "reply_to",
  "expiration",
  "priority",
];
/** Checked here because the API, like RabbitMQ's, silently ignores unknown properties. */
const ALL_PROPERTIES = [
  ...SUGGESTED_PROPERTIES,
  "app_id",
  "cluster_id",
  "content_encoding",
  "delivery_mode",
  "timestamp",
  "type",
  "user_id",
].sort();
/** All other properties are strings, even `expiration`. */
const NUMERIC_PROPERTIES = ["priority", "timestamp", "delivery_mode"];

/**
 * @param {string} vhost
 * @param {string} exchange
 * @param {string} [queue] If set, used as the routing key.
 */
export function publishButton(vhost, exchange, queue) {
  const open = () =>
    openDialog({
      title: `Publish to “${queue ?? exchange}”`,
      verb: "Publish message",
      body: [
        !queue && nameInput("Routing key", "key"),
        field("Payload", h("textarea", { name: "payload", rows: 5, spellcheck: "false" })),
        h(
          "div",
          "beside",
          checkbox("Persistent", "persistent", true),
          checkbox("Decode from base64", "base64"),
        ),
        pairsField("Headers", "headers"),
        pairsField("Properties", "properties", SUGGESTED_PROPERTIES),
      ],
      async act(form) {
        const { routed } = await post(path`exchanges/${vhost}/${exchange}/publish`, {
          routing_key: queue ?? form.key,
          payload: form.payload,
          payload_encoding: form.base64 ? "base64" : "string",
          properties: properties(form),
        });
        if (!routed) throw new Error("Message published, but not routed to any queue.");
        return "Message published.";
      },
    });
  return button("Publish message", open, "primary");
}

/** @param {Record<string, string>} form */
function properties(form) {
  const typed = readPairs(form.properties);
  const unknown = Object.keys(typed).find((name) => !ALL_PROPERTIES.includes(name));
  if (unknown !== undefined)
    throw new Error(
      `Unknown property “${unknown}”. Use one of ${ALL_PROPERTIES.join(", ")}, or set it as a header.`,
    );
  const provided = splitPairs(form.properties).map(([name, text]) => {
    if (name === "expiration") return [name, String(milliseconds(text) ?? text)];
    return [name, NUMERIC_PROPERTIES.includes(name) ? typed[name] : text];
  });
  return {
    delivery_mode: form.persistent ? 2 : 1,
    headers: readHeaders(form.headers),
    ...Object.fromEntries(provided),
  };
}
