// The dialogs that add, edit and restart a shovel. An edit changes only the keys whose fields the
// user has changed, so values that a field cannot represent are kept.

/** @import { Fields, Shovel } from "../api.js" */
import { path, put, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plain } from "../lib/format.js";
import { parseVerbatim } from "../lib/values.js";
import { openDialog } from "../parts/dialog.js";
import {
  changes,
  field,
  nameField,
  nameInput,
  pairsField,
  readPairs,
  valuesOf,
  vhostField,
} from "../parts/fields.js";
import { ensureNameUnused } from "../parts/name-check.js";
import { discardImpact } from "./backlog.js";
import { checkNamesVhost } from "./local-uris.js";
import { MASK, maskPasswords, restorePasswords } from "./passwords.js";

const URI_KEYS = ["src-uri", "dest-uri"];
/** The keys that have a field of their own. */
const END_KEY = /^(src|dest)-(uri|queue|exchange|exchange-key)$/;
const SUGGESTED_KEYS = ["ack-mode", "src-prefetch-count", "reconnect-delay", "src-delete-after"];

export function addShovel() {
  openDialog({
    title: "Add shovel",
    verb: "Start",
    body: [h("div", "beside", nameField(), vhostField()), ...fields({})],
    async act({ vhost, name, ...form }) {
      const target = path`parameters/shovel/${vhost}/${name}`;
      await ensureNameUnused(target);
      const value = readDefinition(form, {});
      checkUris(value, vhost);
      return put(target, { value });
    },
  });
}

/** @param {Shovel} shovel */
export async function editShovel(shovel) {
  const { vhost, name, remaining } = shovel;
  const target = path`shovels/vhost/${vhost}/${name}`;
  const load = async () => (await send("GET", target)).text();
  const loaded = await load();
  // An import stores any JSON value.
  const { value } = parseVerbatim(loaded);
  const stored = value?.constructor === Object ? value : {};
  // The node shows the logins only to administrators and the author.
  const hidesLogins = URI_KEYS.some((key) => urisOf(stored[key]).join().includes(MASK));
  const effects = [
    hidesLogins
      ? `Another user wrote this shovel, so replace each ${MASK} with the login or password. `
      : `Leave ${MASK} in place to keep a password. `,
    "Saving restarts the shovel, unless it is paused. It then runs with your permissions. ",
    shovel.src_exchange !== undefined && "Its source can change only while it has no backlog. ",
    typeof remaining === "number" && "Its count of messages to move starts again.",
  ];
  const form = openDialog({
    title: `Edit shovel “${name}” in ${vhost}`,
    verb: "Save",
    body: [...fields(stored), h("small", "", effects)],
    async assess(_, edited) {
      const impact = await discardImpact("shovel", shovel, "lost_on_stop");
      // Without an edit, the shovel does not restart.
      return Object.keys(edited).length ? impact : { ...impact, outcome: undefined };
    },
    async act(edited) {
      const changed = changes(readDefinition(initial, stored), readDefinition(edited, stored));
      if (!Object.keys(changed).length) return "Nothing was changed.";
      checkUris(changed, vhost);
      if ((await load()) !== loaded)
        throw new Error("The shovel has changed since you opened it. Cancel, and edit it again.");
      return put(target, { value: { ...stored, ...changed } });
    },
  });
  /** @type {Record<string, string>} */
  const initial = valuesOf(form);
  return undefined;
}

/** @param {Shovel} shovel */
export function restartShovel(shovel) {
  const { vhost, name } = shovel;
  openDialog({
    title: `Restart shovel “${name}” in ${vhost}?`,
    verb: "Restart",
    body: h("p", "", "It disconnects from both ends and connects again."),
    assess: () => discardImpact("shovel", shovel, "lost_on_stop"),
    async act() {
      await send("DELETE", path`shovels/vhost/${vhost}/${name}/restart`);
      return `Done: restart “${name}”.`;
    },
  });
}

/** @param {Fields} definition @param {string} vhost */
function checkUris(definition, vhost) {
  checkNamesVhost("source URI", definition["src-uri"], vhost);
  checkNamesVhost("destination URI", definition["dest-uri"], vhost);
}

/** @param {Fields} stored */
function fields(stored) {
  const others = Object.entries(stored).filter(
    ([key, value]) => !END_KEY.test(key) || isEmptyName(key, value),
  );
  return [
    ...endFields("Source", "src", stored),
    ...endFields("Destination", "dest", stored),
    pairsField("Other settings", "others", SUGGESTED_KEYS, Object.fromEntries(others)),
  ];
}

/**
 * An empty field omits its key, so an empty name, such as the default exchange's, is shown among
 * the other settings.
 * @param {string} key @param {unknown} value
 */
const isEmptyName = (key, value) => value === "" && !URI_KEYS.includes(key);

/** @param {string} title @param {string} end @param {Fields} stored */
function endFields(title, end, stored) {
  const name = `${end}-uri`;
  const placeholder = "amqp://user:password@host/vhost, one per line";
  const attributes = { name, rows: 1, required: true, spellcheck: "false", placeholder };
  /** @type {(label: string, key: string) => Element} */
  const text = (label, key) =>
    nameInput(`${title} ${label}`, `${end}-${key}`, {
      value: plain(stored[`${end}-${key}`] ?? ""),
    });
  return [
    field(
      `${title} URI`,
      h("textarea", attributes, urisOf(stored[name]).map(maskPasswords).join("\n")),
    ),
    h(
      "div",
      "beside",
      text("queue", "queue"),
      text("exchange", "exchange"),
      text("key", "exchange-key"),
    ),
  ];
}

/** @param {unknown} value One URI or a list. */
const urisOf = (value) => [value ?? []].flat().map(plain);

/** @param {Record<string, string>} form @param {Fields} stored Supplies the masked passwords. */
function readDefinition({ others, ...ends }, stored) {
  const filled = Object.entries(ends).filter(([, text]) => text);
  const definition = { ...readPairs(others), ...Object.fromEntries(filled) };
  for (const key of URI_KEYS) {
    const lines = ends[key].split("\n").map((line) => line.trim());
    const uris = restorePasswords(lines.filter(Boolean), urisOf(stored[key]));
    definition[key] = uris.length === 1 ? uris[0] : uris;
  }
  return definition;
}
