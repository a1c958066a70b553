// Creates and updates elements. Strings only ever become text nodes, so stored data cannot inject markup.

const SVG_TAGS = new Set(["svg", "g", "path", "line", "rect", "circle", "text", "title"]);
const handlerNames = new WeakMap();

/** Create an element from "tag.class.class", optional attributes and `on...` handlers, and children. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) setProperty(element, name, value);
  if (classes.length) element.classList.add(...classes.filter(Boolean));
  element.append(...toNodes(children));
  return element;
}

function setProperty(element, name, value) {
  if (value == null) return;
  if (name.startsWith("on")) {
    element[name] = value;
    handlerNames.set(element, [...(handlerNames.get(element) ?? []), name]);
  } else if (name === "key") element.dataset.key = value;
  else if (name === "value" && element.localName === "textarea") element.value = value;
  else if (typeof value === "boolean" && !name.startsWith("aria-")) element.toggleAttribute(name, value);
  else element.setAttribute(name, value);
}

function toNodes(children) {
  return children
    .flat(Infinity)
    .filter((child) => child != null && child !== false)
    .map((child) => (child instanceof Node ? child : document.createTextNode(child)));
}

/**
 * Make the content of `parent` equal to `children`. Existing nodes are reused, matched by tag and `key`, so that focus,
 * scroll positions, selected text and a click in progress survive the update.
 */
export function patch(parent, ...children) {
  const unused = Map.groupBy(parent.childNodes, identity);
  const pairs = toNodes(children).map((wanted) => [unused.get(identity(wanted))?.shift() ?? wanted, wanted]);
  // Removing first avoids moving the remaining nodes, which would blur them.
  for (const node of [...unused.values()].flat()) node.remove();
  let position = parent.firstChild;
  for (const [node, wanted] of pairs) {
    if (node === position) position = node.nextSibling;
    else parent.insertBefore(node, position);
    if (node !== wanted) update(node, wanted);
  }
}

function identity(node) {
  return `${node.nodeName} ${node.dataset?.key ?? ""}`;
}

function update(node, wanted) {
  if (node instanceof Text) {
    if (node.data !== wanted.data && !isHeld(node, wanted)) node.data = wanted.data;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const name of wanted.getAttributeNames()) {
    const value = wanted.getAttribute(name);
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  for (const name of handlerNames.get(node) ?? []) node[name] = null;
  handlerNames.delete(node);
  for (const name of handlerNames.get(wanted) ?? []) setProperty(node, name, wanted[name]);
  patch(node, ...wanted.childNodes);
}

// Cached because querying the selection during an update would force a layout for every changed text.
let selectedRange = null;
document.addEventListener("selectionchange", () => {
  const selection = getSelection();
  selectedRange = selection.isCollapsed ? null : selection.getRangeAt(0);
});

/** A selected number stops counting so that it can be copied. Words still change: an old role would mislead. */
function isHeld(text, wanted) {
  const words = (node) => node.data.replace(/\b\d[\d,.]*/g, "0");
  return selectedRange?.intersectsNode(text) && words(text) === words(wanted);
}

/** Add a style sheet, and resolve when it applies. */
export function loadStyles(href) {
  return new Promise((onload, onerror) => {
    document.head.append(h("link", { rel: "stylesheet", href, onload, onerror }));
  });
}
