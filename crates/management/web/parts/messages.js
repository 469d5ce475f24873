// A look at the first messages of a queue. It takes none and marks none as redelivered.

/** @import { Fields, Message } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { parseExactly, path, search, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, counted, duration, exchangeName, number } from "../lib/format.js";
import { actionButton } from "./dialog.js";
import { badge, card, code, empty, fieldTable } from "./widgets.js";

const [FEW, MANY] = [10, 100];
/** Browsers take seconds to lay out megabytes of text. */
const LETTERS_MAX = 20_000;
/** The year 10000. A greater timestamp is not in seconds, whatever AMQP says. */
const SECONDS_MAX = 253_402_300_800;

export class Messages {
  /** @type {{messages: Message[], count: number, at: Date} | undefined} */
  #seen;
  /** An answer counts only if no newer look was taken. */
  #turn = 0;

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

  /** After a change, which may have taken away the messages that are shown. */
  async lookAgain() {
    if (!this.#seen) return;
    await this.#look(this.#seen.count).catch((error) => {
      console.warn(error);
      this.forget();
      this.view.draw();
    });
  }

  forget() {
    this.#seen = undefined;
    this.#turn++;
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
    const turn = ++this.#turn;
    const answer = await send(
      "GET",
      path`queues/${vhost}/${name}/${this.route}` + search({ count }),
    );
    const messages = parseExactly(await answer.text());
    if (turn !== this.#turn) return undefined;
    this.#seen = { messages, count, at: new Date() };
    this.view.draw();
    return undefined;
  }
}

/** @param {Message} of @param {number} place */
function message(of, place) {
  const { headers = {}, ...properties } = of.properties;
  const labelled = Object.entries(headers).map(([name, value]) => [
    `header ${name}`,
    name === "x-death" && Array.isArray(value) ? value.map((death) => dated(death, "time")) : value,
  ]);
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
    fieldTable({ ...dated(properties, "timestamp"), ...Object.fromEntries(labelled) }),
  );
}

/**
 * Gives the date of a field in seconds since 1970. The number stays, as clients see it.
 * @param {Fields} fields Publishers may have put anything in their place. @param {string} name
 */
function dated(fields, name) {
  const seconds = fields?.[name];
  if (typeof seconds !== "number" || seconds < 0 || seconds >= SECONDS_MAX) return fields;
  return { ...fields, [name]: `${new Date(seconds * 1000).toLocaleString()} (${seconds})` };
}
