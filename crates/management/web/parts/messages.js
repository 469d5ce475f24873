// A look at the first messages of a queue. It takes none and marks none as redelivered.

/** @import { Message } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { parseExactly, path, search, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, counted, duration, exchangeName, number } from "../lib/format.js";
import { actionButton } from "./dialog.js";
import { badge, card, code, empty, fieldTable } from "./widgets.js";

const [FEW, MANY] = [10, 100];
/** Browsers take seconds to lay out megabytes of text. */
const LETTERS_MAX = 20_000;

export class Messages {
  /** @type {{messages: Message[], at: Date} | undefined} */
  #seen;

  /** @param {{names: string[], draw(): void}} view @param {"messages" | "parked"} route */
  constructor(view, route) {
    this.view = view;
    this.route = route;
  }

  /** @param {string} title @param {Content} actions */
  card(title, actions) {
    return card(
      title,
      this.#body(),
      actionButton("Look", () => this.#look(FEW)),
      actions,
    );
  }

  #body() {
    if (!this.#seen) return empty("Looking leaves the messages as they are.");
    const { messages, at } = this.#seen;
    const more = messages.length === FEW && actionButton(`Look at ${MANY}`, () => this.#look(MANY));
    const when = `${counted(messages.length, "message")} from the head, as of ${at.toLocaleTimeString()}`;
    return [messages.map(message), h("footer", "row muted", when, more)];
  }

  /** @param {number} count */
  async #look(count) {
    const [vhost, name] = this.view.names;
    const answer = await send(
      "GET",
      path`queues/${vhost}/${name}/${this.route}` + search({ count }),
    );
    this.#seen = { messages: parseExactly(await answer.text()), at: new Date() };
    this.view.draw();
    return undefined;
  }
}

/** @param {Message} of @param {number} place */
function message(of, place) {
  const { headers = {}, ...properties } = of.properties;
  const labelled = Object.entries(headers).map(([name, value]) => [`header ${name}`, value]);
  return h(
    "article",
    "message",
    h(
      "div",
      "row",
      h("strong", "", place + 1),
      exchangeName(of.exchange),
      code(of.routing_key),
      badge(bytes(of.payload_bytes)),
      of.age_ms > 0 && badge(`${duration(of.age_ms)} old`),
      of.payload_encoding === "base64" && badge("base64"),
      of.payload.length > LETTERS_MAX && badge(`cut to ${number(LETTERS_MAX)} characters`, "warn"),
      of.redelivered && badge("redelivered", "warn"),
      of.reason && badge(of.reason, "bad"),
    ),
    h("pre", "", of.payload.slice(0, LETTERS_MAX)),
    fieldTable({ ...properties, ...Object.fromEntries(labelled) }),
  );
}
