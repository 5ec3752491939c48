// ---- DOM helpers. Nodes are reused, and only their changed parts are updated.

/** Escapes invisible characters and those that change the text direction. */
const visible = (value) => value.replace(/[\p{Cc}\u200e\u200f\u202a-\u202e\u2066-\u2069]/gu, (c) =>
  (c === "\n" ? " ⏎ " : `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`));

function text(node, value) {
  value = visible(value);
  if (node.textContent !== value) node.textContent = value;
}
/** Like `text`, and shows the commands in backticks as code. One with a quoted name stays as it is. */
function prose(node, value) {
  value = visible(value);
  if (node.dataset.prose === value) return;
  node.dataset.prose = value;
  const parts = value.includes("'`") ? [value] : value.split(/(?<=^| )`((?:rhio|nats) [^`']*)`/);
  node.replaceChildren(...parts.map((part, index) => (index % 2 ? Object.assign(document.createElement("code"), { textContent: part }) : part)));
}
function attribute(node, name, value) {
  if (value === null) node.removeAttribute(name);
  else if (node.getAttribute(name) !== value) node.setAttribute(name, value);
}
function show(node, visible) {
  if (node.hidden === visible) node.hidden = !visible;
}

function slots(root) {
  const found = {};
  for (const node of root.querySelectorAll("[data-slot]")) found[node.dataset.slot] = node;
  return found;
}

function stamp(template) {
  const root = byId(template).content.firstElementChild.cloneNode(true);
  return { root, slots: slots(root) };
}

/** The children of a node, one for each item, kept by key. */
class List {
  constructor(parent, template, begin) {
    Object.assign(this, { parent, template, begin, views: new Map() });
  }

  show(items, keyOf, update) {
    const keys = new Set();
    for (const item of items) {
      // Two of the same key would share a node.
      let key = keyOf(item);
      while (keys.has(key)) key += "'";
      keys.add(key);
    }
    // Removing first leaves the others in place; a node that is moved loses the focus.
    for (const [key, view] of this.views) {
      if (keys.has(key)) continue;
      view.root.remove();
      this.views.delete(key);
    }
    const focused = document.activeElement;
    let before = null;
    [...keys].forEach((key, index) => {
      let view = this.views.get(key);
      if (!view) {
        view = stamp(this.template);
        this.begin?.(view, key);
        this.views.set(key, view);
      }
      const next = before ? before.nextElementSibling : this.first();
      if (next !== view.root) this.parent.insertBefore(view.root, next);
      before = view.root;
      update(view, items[index], index);
    });
    if (focused !== document.activeElement && focused?.isConnected) focused.focus({ preventScroll: true });
  }

  first() {
    const first = this.parent.firstElementChild;
    return first?.tagName === "THEAD" ? first.nextElementSibling : first;
  }
}

// ---- Time, by the node's clock: the reader's may be wrong.

let clock = { at: Date.now() / 1000, read: performance.now() };
const now = () => clock.at + (performance.now() - clock.read) / 1000;
const seconds = (time) => Date.parse(time) / 1000;

/** Shows a time as "12 s ago", which goes on counting; the exact time is its title. */
function when(node, time) {
  const known = typeof time === "string" && !Number.isNaN(Date.parse(time));
  attribute(node, "datetime", known ? time : null);
  attribute(node, "title", known ? exactTime.format(new Date(time)) : null);
  text(node, known ? ago(Math.max(0, now() - seconds(time))) : "");
}

function tick() {
  for (const node of document.querySelectorAll("time[datetime]")) {
    text(node, ago(Math.max(0, now() - seconds(node.getAttribute("datetime")))));
  }
  if (contact.failedSince) showSilence();
  else if (status) text(byId("about"), about(status));
}
