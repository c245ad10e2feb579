// Builds elements, and updates them in place.
//
// Invariants:
// - A string always becomes a text node. No code in the console parses HTML.
// - `render` keeps each node that still fits, so focus, selection, scroll position and typed text survive an update.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | { readonly [at: number]: Content, flat: unknown }} Content Lists may nest. */
/** @typedef {(event: any) => unknown} Handler */
/**
 * Attributes. `true` sets an empty attribute; `false`, `null` and `undefined` set none. `onclick` and the like take a
 * function. `key` identifies a row for `render`. `style` takes CSS properties, such as `{ width: '40%' }`.
 * @typedef {Record<string, string | number | boolean | null | undefined | Handler | Record<string, string>>} Props
 */

/** @type {WeakMap<EventTarget, Record<string, Handler>>} */
const handlers = new WeakMap();
/** @type {WeakMap<Node, string>} */
const keys = new WeakMap();

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props | null} [props]
 * @param {...Content} children
 */
export function h(tag, props, ...children) {
  return fill(document.createElement(tag), props ?? {}, children);
}

/**
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props | null} [props]
 * @param {...Content} children
 */
export function svg(tag, props, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), props ?? {}, children);
}

/**
 * Makes the children of `parent` look like `children`. Pass new nodes only: an existing node may stay in their place.
 * @param {Element} parent
 * @param {...Content} children
 */
export function render(parent, ...children) {
  patchChildren(parent, nodes(children));
}

/**
 * @template {HTMLElement | SVGElement} Built
 * @param {Built} element
 * @param {Props} props
 * @param {Content[]} children
 */
function fill(element, props, children) {
  /** @type {Record<string, Handler>} */
  const own = {};
  for (const [name, value] of Object.entries(props)) {
    if (value === false || value === null || value === undefined) continue;
    if (typeof value === "function") own[name.slice("on".length)] = value;
    else if (typeof value === "object") Object.entries(value).forEach(([it, to]) => element.style.setProperty(it, to));
    else if (name === "key") keys.set(element, String(value));
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  listen(element, own);
  for (const node of nodes(children)) element.append(node);
  return element;
}

/**
 * @param {Element} element
 * @param {Record<string, Handler>} own
 */
function listen(element, own) {
  handlers.set(element, own);
  for (const type of Object.keys(own)) element.addEventListener(type, dispatch);
}

/** @param {Event} event */
function dispatch(event) {
  if (event.currentTarget) handlers.get(event.currentTarget)?.[event.type]?.(event);
}

/**
 * @param {Content[]} children
 * @returns {Node[]}
 */
function nodes(children) {
  return /** @type {Leaf[]} */ (/** @type {unknown[]} */ (children).flat(Infinity))
    .filter((child) => child !== false && child !== null && child !== undefined && child !== "")
    .map((child) => (child instanceof Node ? child : document.createTextNode(String(child))));
}

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function patchChildren(parent, wanted) {
  const identity = (/** @type {Node} */ node) => `${node.nodeName} ${keys.get(node) ?? ""}`;
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const node of parent.childNodes) {
    const alike = unused.get(identity(node));
    if (alike) alike.push(node);
    else unused.set(identity(node), [node]);
  }
  const kept = wanted.map((node) => {
    const old = unused.get(identity(node))?.shift();
    if (old && old !== node) patch(old, node);
    return old ?? node;
  });
  // Moving a node takes its focus away. After the removals, only a change of order moves one.
  for (const node of [...unused.values()].flat()) node.remove();
  const focused = document.activeElement;
  let next = parent.firstChild;
  for (const node of kept) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function patch(old, fresh) {
  if (!(old instanceof HTMLElement || old instanceof SVGElement) || !(fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    const isUsersChoice = name === "open" && old instanceof HTMLDetailsElement;
    if (!fresh.hasAttribute(name) && !isUsersChoice) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value) continue;
    // The Content-Security-Policy forbids the attribute `style`, but not the object model.
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  listen(old, handlers.get(fresh) ?? {});
  patchChildren(old, [...fresh.childNodes]);
}
