// Lists and deletes the retained MQTT messages of a virtual host.

/** @import { RetainedMessage, RetainedPage } from "../api.js" */
import { get, path, post } from "../lib/api.js";
import { h, withValue } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { scope, vhosts } from "../lib/session.js";
import { TYPING_MS, View } from "../lib/view.js";
import { MessageList, PAYLOAD_BYTES_MAX } from "../messages/list.js";
import { openDialog } from "../parts/dialog.js";
import { select } from "../parts/fields.js";
import { badge, button, empty, heading } from "../parts/widgets.js";

const PAGE_SIZE = 20;
const NOUN = "retained message";
/** Each `+` is a whole level, and `#` the last one. */
const VALID_FILTER = /^((\+|[^/+#]*)\/)*(\+|#|[^/+#]*)$/;

/** @extends {View<RetainedPage>} */
export class RetainedView extends View {
  #list = new MessageList(this);

  #vhost() {
    return scope.get() ?? vhosts().find((name) => name === this.query.get("vhost")) ?? vhosts()[0];
  }

  #filter() {
    return this.query.get("filter") ?? "";
  }

  /** @returns {Promise<RetainedPage>} */
  async load() {
    const [vhost, filter] = [this.#vhost(), this.#filter()];
    if (vhost === undefined || !VALID_FILTER.test(filter)) return { messages: [] };
    const query = {
      filter: filter || undefined,
      after: this.query.get("after") ?? undefined,
      count: PAGE_SIZE,
      truncate: PAYLOAD_BYTES_MAX,
    };
    // The page must keep its controls, because another filter may be permitted.
    return get(path`retained/${vhost}`, query).catch((error) => {
      if (error.status !== 401) throw error;
      return { messages: [], refusal: error.message };
    });
  }

  /** @param {RetainedPage} page */
  render(page) {
    const [vhost = "", filter] = [this.#vhost(), this.#filter()];
    const onchange = withValue((name) => this.setQuery({ vhost: name, after: "" }));
    const oninput = withValue((text) => this.setQuery({ filter: text, after: "" }, TYPING_MS));
    const placeholder = "Topic or filter, such as sensors/+/#";
    return [
      heading(
        "Retained messages",
        page.total !== undefined && `${pluralize(page.total, "MQTT topic")} in ${vhost}`,
      ),
      h(
        "section",
        "card",
        h(
          "header",
          "",
          scope.isMixed() && select("Virtual host", "vhost", vhosts(), vhost, { onchange }),
          h("input", {
            type: "search",
            placeholder,
            "aria-label": "Filter",
            value: filter,
            oninput,
          }),
          !!filter &&
            page.messages.length > 0 &&
            button("Delete matching", () => this.#delete(vhost, filter), "danger"),
        ),
        this.#messages(vhost, page),
      ),
    ];
  }

  /** @param {string} vhost @param {RetainedPage} page */
  #messages(vhost, { messages, next, refusal }) {
    if (!VALID_FILTER.test(this.#filter()))
      return empty("Each + must be a whole level, and # the last one.");
    const first = this.query.has("after") && button("First", () => this.setQuery({ after: "" }));
    if (!messages.length) return [empty(refusal ?? "No retained message matches."), first];
    /** @param {RetainedMessage} item */
    const caption = ({ topic, qos, expires_ms }) => ({
      title: [
        badge(`QoS ${qos}`),
        !!expires_ms && badge(`expires ${new Date(expires_ms).toLocaleString()}`),
      ],
      action: button("Delete", () => this.#delete(vhost, topic), "danger"),
    });
    const later = !!next && button("Next", () => this.setQuery({ after: next }));
    return this.#list.render(messages, caption, first, later);
  }

  /** @param {string} vhost @param {string} filter */
  #delete(vhost, filter) {
    openDialog({
      title: `Delete the retained messages that match “${filter}” in ${vhost}?`,
      verb: "Delete messages",
      destroys: true,
      async assess(_, __, signal) {
        const messages = await deleteRetained(vhost, { filter, dry_run: true }, signal);
        const text = `${pluralize(messages, NOUN)} will be permanently deleted. Current subscribers receive nothing.`;
        return { content: h("p", "", text), losses: { messages } };
      },
      act: async () => `Deleted ${pluralize(await deleteRetained(vhost, { filter }), NOUN)}.`,
    });
  }
}

/**
 * Repeats the request until it has covered all topics, and returns the number of messages.
 * @param {string} vhost @param {{filter: string, dry_run?: boolean}} body
 * @param {AbortSignal} [signal]
 */
async function deleteRetained(vhost, body, signal) {
  let [deleted, after] = [0, ""];
  try {
    do {
      signal?.throwIfAborted();
      /** @type {{deleted: number, next?: string}} */
      const result = await post(path`retained/${vhost}/delete`, { ...body, after });
      [deleted, after] = [deleted + result.deleted, result.next ?? ""];
    } while (after);
    return deleted;
  } catch (error) {
    if (deleted > 0 && !body.dry_run && error instanceof Error)
      error.message = `Stopped after at least ${pluralize(deleted, NOUN)}: ${error.message}`;
    throw error;
  }
}
