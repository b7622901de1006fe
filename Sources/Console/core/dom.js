// Builds and updates DOM elements. Strings always become text nodes, so data can never turn into markup.

/**
 * @typedef {Node | string | number | bigint | boolean | null | undefined} Leaf Booleans, null and undefined render
 *   nothing.
 */
/** @typedef {Leaf | readonly (Leaf | readonly (Leaf | readonly any[])[])[]} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => unknown)>} Attributes */

/** Characters that are invisible or that reorder their neighbours. Joiners are absent, because emoji need them. */
export const INVISIBLE =
  // eslint-disable-next-line no-control-regex
  /(\r(?!\n)|[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\xad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\ufff9-\ufffb])/;

/**
 * The names of each element's event handler properties.
 * @type {WeakMap<Node, string[]>}
 */
const handlerNames = new WeakMap();

/**
 * Creates an HTML element. A function becomes an event handler (`onclick`), and `false`, null and undefined omit the
 * attribute, except that `aria-*` attributes keep `false`. `key` identifies the element among its siblings for
 * `update`.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes | null} [attributes]
 * @param {...Child} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element, like `h`.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes | null} [attributes]
 * @param {...Child} children
 * @returns {SVGElementTagNameMap[Tag]}
 */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes | null | undefined} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === null || value === undefined || (value === false && !name.startsWith("aria-"))) continue;
    if (typeof value === "function") {
      Reflect.set(element, name, value);
      handlerNames.set(element, [...(handlerNames.get(element) ?? []), name]);
    } else if (name === "href" && !/^(\/(?![/\\])|[?#]|https?:\/\/|blob:)/.test(String(value))) {
      continue; // Other schemes, such as javascript:, could run code.
    } else {
      const text = value === true && !name.startsWith("aria-") ? "" : String(value);
      element.setAttribute(name === "key" ? "data-key" : name, text);
    }
  }
  for (const node of toNodes(children)) element.append(node);
  return element;
}

/**
 * Invisible characters are shown as marked escapes, such as `\u202e`.
 * @param {Child[]} children
 * @returns {Node[]}
 */
function toNodes(children) {
  return /** @type {Leaf[]} */ (/** @type {unknown[]} */ (children).flat(20)).flatMap(child => {
    if (child instanceof Node) return [child];
    if (child === null || child === undefined || typeof child === "boolean") return [];
    return String(child)
      .split(INVISIBLE)
      .flatMap((part, index) => {
        if (index % 2 === 0) return part ? [/** @type {Node} */ (document.createTextNode(part))] : [];
        const escape = "\\u" + part.charCodeAt(0).toString(16).padStart(4, "0");
        return [h("span", { class: "escape", title: "Invisible character" }, escape)];
      });
  });
}

/**
 * Replaces the children of `parent`.
 * @param {Element} parent
 * @param {...Child} children
 */
export function replace(parent, ...children) {
  parent.replaceChildren(...toNodes(children));
}

/**
 * Makes the children of `parent` look like `children` by changing the existing nodes, which preserves focus, selection
 * and scroll positions. The new nodes may be discarded, so their handlers must use `event.currentTarget` instead of
 * referring to them. Wrap a component that does refer to its own nodes in `stateful`. An element with the
 * attribute `data-transient` is left in place, and must remove itself.
 * @param {Element} parent
 * @param {...Child} children
 */
export function update(parent, ...children) {
  const focused = document.activeElement;
  updateChildren(parent, toNodes(children));
  // Moving a node among its siblings takes the focus away from it.
  if (focused instanceof HTMLElement && focused.isConnected && focused !== document.activeElement) {
    focused.focus({ preventScroll: true });
  }
}

/**
 * Marks an element that `update` never changes. It stays while `key` is the same, and is replaced otherwise.
 * @template {Element} E
 * @param {string} key
 * @param {E} element
 */
export function stateful(key, element) {
  element.setAttribute("data-key", key);
  element.setAttribute("data-stateful", "");
  return element;
}

/** @param {Element} parent @param {Node[]} wanted */
function updateChildren(parent, wanted) {
  /** @param {Node} node */
  const identity = node =>
    node instanceof Element ? `${node.nodeName} ${node.getAttribute("data-key") ?? node.classList[0]}` : "";
  /** @type {Map<string, Node[]>} */
  const existing = new Map();
  const offered = new Set(wanted);
  for (const node of [...parent.childNodes].reverse()) {
    if (offered.has(node) || (node instanceof Element && node.hasAttribute("data-transient"))) continue;
    const similar = existing.get(identity(node));
    if (similar) similar.push(node);
    else existing.set(identity(node), [node]);
  }
  const result = wanted.map(node => {
    const old = node.parentNode === parent ? undefined : existing.get(identity(node))?.pop();
    if (old) updateNode(old, node);
    return old ?? node;
  });
  for (const unused of [...existing.values()].flat()) parent.removeChild(unused);
  let next = parent.firstChild;
  for (const node of result) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Node} old @param {Node} wanted */
function updateNode(old, wanted) {
  if (!(old instanceof Element && wanted instanceof Element)) {
    if (old.nodeValue !== wanted.nodeValue) old.nodeValue = wanted.nodeValue;
    return;
  }
  if (old.hasAttribute("data-stateful")) return;
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !wanted.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const names = handlerNames.get(wanted) ?? [];
  for (const name of [...(handlerNames.get(old) ?? []), ...names]) Reflect.set(old, name, Reflect.get(wanted, name));
  handlerNames.set(old, names);
  updateChildren(old, [...wanted.childNodes]);
}

let lastID = 0;

/** Returns an element ID that is unique in this document. */
export function uniqueID() {
  lastID += 1;
  return `id-${lastID}`;
}
