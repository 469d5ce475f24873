// Builds and updates DOM elements. Strings always become text nodes, so the UI never parses markup.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | Leaf[] | (Leaf | Leaf[])[]} Content */
/** @typedef {Record<string, unknown>} Attributes Functions and objects become properties. */

/** @type {WeakMap<Element, Attributes>} */
const properties = new WeakMap();

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes | string} [attributes] A string is shorthand for the class attribute.
 * @param {Content[]} content
 */
export function h(tag, attributes = {}, ...content) {
  return fill(document.createElement(tag), attributes, content);
}

/** @param {string} tag @param {Attributes | string} attributes @param {Content[]} content */
export function svg(tag, attributes, ...content) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, content);
}

/**
 * @template {Element} E
 * @param {E} element @param {Attributes | string} attributes @param {Content[]} content
 */
export function fill(element, attributes, content) {
  const all = typeof attributes === "string" ? { class: attributes || null } : attributes;
  /** @type {Attributes} */
  const assigned = {};
  for (const [name, value] of Object.entries(all)) {
    if (value instanceof Object) assigned[name] = value;
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, String(value));
  }
  properties.set(Object.assign(element, assigned), assigned);
  element.append(...nodes(content));
  return element;
}

/**
 * Converts content to nodes. Absent content becomes an empty text node, so that its siblings keep
 * their indexes between updates.
 * @param {Content[]} content
 */
function nodes(content) {
  const text = (/** @type {Leaf} */ leaf) => new Text(leaf === false ? "" : String(leaf ?? ""));
  return content.flat(2).map((leaf) => (leaf instanceof Node ? leaf : text(leaf)));
}

/**
 * Updates the children of `parent` in place. Only differences are applied, so that focus,
 * selection, scroll position and typed text survive a refresh.
 * @param {Element} parent @param {Content[]} content
 */
export function update(parent, ...content) {
  const [present, wanted] = [[...parent.childNodes], nodes(content)];
  for (const [index, fresh] of wanted.entries()) {
    const old = present[index];
    if (!old) parent.append(fresh);
    else if (old.nodeName !== fresh.nodeName) old.replaceWith(fresh);
    else if (old instanceof Element && fresh instanceof Element) patch(old, fresh);
    else if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
  }
  for (const old of present.slice(wanted.length)) old.remove();
}

/** @param {Element} old @param {Element} fresh */
function patch(old, fresh) {
  // After the user has picked an option, setting the `selected` attribute has no effect.
  if (old instanceof HTMLOptionElement && !old.defaultSelected && fresh.hasAttribute("selected"))
    old.selected = true;
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const assigned = properties.get(fresh) ?? {};
  for (const name of Object.keys({ ...properties.get(old), ...assigned })) {
    Reflect.set(old, name, assigned[name] ?? null);
  }
  properties.set(old, assigned);
  // Custom elements render their own children.
  if (!customElements.get(old.localName)) update(old, [...fresh.childNodes]);
}

/**
 * Returns an event listener that passes the value of the input to `handler`.
 * @param {(value: string) => void} handler
 */
export function withValue(handler) {
  return (/** @type {Event} */ event) =>
    handler(/** @type {HTMLInputElement} */ (event.target).value);
}
