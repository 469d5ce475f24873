// The cards that the queue view shows for a stream: its offsets, consumer lag and stored offsets.

/** @import { AllowedNames, StoredOffset, RunningStream } from "../api.js" */
import { get, path, post, put } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, number, pluralize } from "../lib/format.js";
import { parseExactly } from "../lib/values.js";
import { destroyButton, openDialog } from "./dialog.js";
import { checkbox, input } from "./fields.js";
import { table } from "./table.js";
import { button, card, empty, facts } from "./widgets.js";

export const OFFSET_FIELD = { inputmode: "numeric", pattern: "0|[1-9][0-9]*" };

/** @param {RunningStream} stream @param {AllowedNames} allowed */
export function streamCards(stream, allowed) {
  if (stream.state === "down") return card("Stream", empty("The leader is not responding."));
  const truncates = allowed.configure.includes(stream.name);
  const summary = facts({
    "First offset": stream.messages ? number(stream.first_offset) : "–",
    "Next offset": number(stream.next_offset),
    "Last message": stream.messages ? new Date(stream.last_timestamp_ms).toLocaleString() : "–",
    Size: bytes(stream.bytes),
    Segments: number(stream.segments),
  });
  return [
    card("Stream", summary, truncates && button("Truncate", () => truncate(stream), "danger")),
    lagCard(stream),
    offsetsCard(stream, allowed.read.includes(stream.name)),
  ];
}

/** @param {RunningStream} stream */
function lagCard({ consumer_details }) {
  const slowestFirst = [...consumer_details].sort((a, b) => b.offset_lag - a.offset_lag);
  const body = table(slowestFirst, "No consumers.", [
    { title: "Consumer tag", cell: (consumer) => h("span", "name", consumer.consumer_tag) },
    { title: "Connection", cell: (consumer) => consumer.connection, wide: true },
    { title: "Next offset", count: (consumer) => consumer.next_offset },
    { title: "Lag", count: (consumer) => consumer.offset_lag },
  ]);
  return card("Consumer lag", body);
}

/** @param {RunningStream} stream @param {boolean} mayChange */
function offsetsCard(stream, mayChange) {
  const actions = (/** @type {StoredOffset} */ { name }) =>
    h(
      "div",
      "row",
      button("Change", () => setOffset(stream, name)),
      destroyButton({
        verb: "Delete",
        object: `stored offset “${name}”`,
        target: () => offsetPath(stream, name),
        consequence: "Its consumer will start as if it had never read the stream.",
      }),
    );
  const body = table(stream.offsets, "No stored offsets.", [
    { title: "Name", cell: (stored) => h("span", "name", stored.name) },
    { title: "Offset", count: (stored) => stored.offset },
    { title: "Lag", count: (stored) => stored.offset_lag },
    mayChange && { title: "", cell: actions, end: true },
  ]);
  return card("Stored offsets", body, mayChange && button("Set offset", () => setOffset(stream)));
}

/** @param {RunningStream} stream @param {string} name */
const offsetPath = (stream, name) => path`streams/${stream.vhost}/${stream.name}/offsets/${name}`;

/** @param {RunningStream} stream @param {string} [name] */
function setOffset(stream, name) {
  openDialog({
    title: `Store an offset in stream “${stream.name}”`,
    verb: "Store",
    body: [
      h("p", "", "The consumer with this name continues after the offset when it next starts."),
      input("Name", "name", { required: true, value: name, readonly: !!name }),
      input("Offset", "offset", { required: true, ...OFFSET_FIELD }),
    ],
    act: (form) => put(offsetPath(stream, form.name), { offset: parseExactly(form.offset) }),
  });
}

/** @param {RunningStream} stream */
function truncate(stream) {
  const target = path`streams/${stream.vhost}/${stream.name}`;
  /** The stream at the last assessment. */
  let present = stream;
  openDialog({
    title: `Truncate stream “${stream.name}” in ${stream.vhost}?`,
    verb: "Truncate",
    destroys: true,
    body: [
      h("p", "", "The messages will be permanently deleted, even if consumers have not read them."),
      input("Before offset", "before", OFFSET_FIELD),
      checkbox("All messages", "all"),
    ],
    async assess({ before, all }) {
      present = await get(target);
      if (present.state === "down") throw new Error("The leader is not responding.");
      const { messages: total, first_offset: first } = present;
      const held = pluralize(total, "message");
      if (!before && !all)
        return { content: h("p", "", `The stream has ${held}.`), losses: { messages: total } };
      const messages = all ? total : Math.max(0, Math.min(total, Number(before) - first));
      const content = h("p", "", `This deletes ${number(messages)} of ${held}.`);
      return { content, losses: { messages } };
    },
    async act({ before, all }) {
      if (!before === !all) throw new Error("Either enter an offset, or select all messages.");
      // Messages that have arrived since the assessment stay.
      const { first_offset: first, next_offset: next } = present;
      const body = { before: all ? next : Math.min(next, Number(before)) };
      /** @type {{first_offset: number, messages: number}} */
      const left = await post(`${target}/truncate`, body);
      return `Deleted ${pluralize(left.first_offset - first, "message")}; ${number(left.messages)} left.`;
    },
  });
}
