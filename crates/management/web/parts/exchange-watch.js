// Shows live messages of an exchange. The nodes stop sampling when this stops polling.

/** @import { WatchedMessage, WatchedMessages, WatchedRoute } from "../api.js" */
/** @import { View } from "../lib/view.js" */
import { ApiError, path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { exchangeName, number, pluralize, reason } from "../lib/format.js";
import { outcome } from "./exchange-keys.js";
import { table } from "./table.js";
import { button, card, code, link, notice, pairs } from "./widgets.js";

const POLL_MS = 1000;
const REPLY_TO = "amq.rabbitmq.reply-to";
const ROWS_MAX = 50;
const PAYLOAD_BYTES_MAX = 200;

export class ExchangeWatch {
  /** @type {WatchedMessage[] | undefined} Newest first; undefined until the first start. */
  #messages;
  /** @type {WatchedMessages | undefined} */
  #page;
  #skipped = 0;
  #failure = "";
  /** @type {symbol | undefined} Identifies the running watch, whose polls end when it changes. */
  #run;

  /** @param {Pick<View<unknown>, "names" | "draw" | "isConnected">} view */
  constructor(view) {
    this.view = view;
  }

  button() {
    return button(this.#run ? "Stop watching" : "Watch messages", () => {
      this.#run = this.#run ? undefined : Symbol();
      if (this.#run) {
        [this.#messages, this.#page, this.#skipped, this.#failure] = [[], undefined, 0, ""];
        this.#follow(this.#run);
      }
      this.view.draw();
    });
  }

  /** @param {symbol} run */
  async #follow(run) {
    while (this.#run === run && this.view.isConnected) {
      if (!document.hidden) await this.#poll(run);
      await new Promise((resume) => setTimeout(resume, POLL_MS));
    }
  }

  /** @param {symbol} run */
  async #poll(run) {
    const [vhost, name] = this.view.names;
    const request = { cursor: this.#page?.cursor, truncate: PAYLOAD_BYTES_MAX };
    try {
      /** @type {WatchedMessages} */
      const page = await post(path`exchanges/${vhost}/${name}/watch`, request);
      if (this.#run !== run) return;
      this.#messages = [...page.messages.toReversed(), ...(this.#messages ?? [])].slice(
        0,
        ROWS_MAX,
      );
      [this.#page, this.#failure] = [page, ""];
      this.#skipped += page.skipped;
    } catch (error) {
      if (this.#run !== run) return;
      this.#failure = reason(error);
      if (error instanceof ApiError && error.status < 500) this.#run = undefined;
    }
    if (this.view.isConnected) this.view.draw();
  }

  card() {
    if (!this.#messages) return undefined;
    const [vhost, name] = this.view.names;
    const missing = this.#page?.unobserved_nodes ?? [];
    const waiting = this.#page ? "Waiting for messages…" : "Starting…";
    return card(
      "Live messages",
      [
        !!this.#failure && notice("bad", "Failed to watch the exchange", this.#failure),
        missing.length > 0 &&
          notice("warn", "Some messages are missing", `${missing.join(", ")} cannot be observed.`),
        ...(this.#page?.notes ?? []).map((note) => notice("warn", "Messages may be missing", note)),
        table(this.#messages, this.#run ? waiting : "No messages.", [
          { title: "Routing key", cell: (m) => h("span", "name", code(m.routing_key)) },
          { title: "From", cell: (m) => origin(m, name), wide: true },
          { title: "Matched bindings", cell: (m) => m.route && bindings(m.route), wide: true },
          { title: "Queues", cell: (m) => (m.route ? queues(vhost, m.route) : "hidden (BCC)") },
          { title: "Payload", cell: payload },
        ]),
      ],
      this.#skipped > 0 &&
        h("span", "muted", `Showing a sample: skipped ${pluralize(this.#skipped, "message")}`),
    );
  }
}

/** @param {WatchedMessage} message @param {string} watched */
function origin({ publisher, dead_letter_of: queue, exchange, time }, watched) {
  const client = publisher?.user_provided_name ?? publisher?.connection ?? "HTTP API";
  const through = exchangeName(exchange) === watched ? "" : `, through ${exchangeName(exchange)}`;
  return [
    queue !== null && `Dead letter of ${queue}`,
    publisher && `${client} (${publisher.user})`,
    h("small", "", new Date(time).toLocaleTimeString(), through),
  ];
}

/** @param {WatchedRoute} route */
function bindings({ bindings, binding_count: count }) {
  const rows = bindings.map((b) =>
    h("span", "row", code(b.routing_key), pairs(b.arguments), `→ ${b.destination}`),
  );
  return h("div", "", rows, more(count - rows.length));
}

/** @param {string} vhost @param {WatchedRoute} route */
function queues(vhost, { queues, queue_count: count }) {
  if (!count) return outcome(false);
  const links = queues.map((queue) =>
    queue === REPLY_TO ? "direct reply" : link("queues", vhost, queue),
  );
  return h("span", "row", links, more(count - links.length));
}

/** @param {number} count */
const more = (count) => count > 0 && h("span", "muted", `${number(count)} more`);

/** @param {WatchedMessage} message */
function payload({ payload, payload_bytes: size, payload_encoding: encoding }) {
  const note = pluralize(size, "byte") + (encoding === "base64" ? ", in Base64" : "");
  const excerpt = code(size > PAYLOAD_BYTES_MAX ? `${payload}…` : payload);
  return [h("span", "name", excerpt), h("small", "", note)];
}
