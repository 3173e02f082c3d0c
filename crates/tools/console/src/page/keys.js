// The view of the keys: a tree, and details of the selected key.

import { quorum, session } from "./api.js";
import { fromPath, parse, show as text, toPath } from "./bytes.js";
import { h, note, plural } from "./dom.js";
import * as detail from "./detail.js";
import { Listing } from "./listing.js";
import { permitted } from "./permissions.js";
import { Tree } from "./tree.js";
import { createKey, deletePrefix } from "./write.js";

/** The last search. It is kept while the user opens other views. */
const search = { prefix: "", end: "", range: false, separator: "/" };
let current;

const openKey = (key) => { location.hash = `keys/${toPath(key)}`; };

export function show(main, path, signal) {
  const tree = h("div", { class: "list" });
  const found = h("p", { class: "found", role: "status" });
  const pane = h("section", { class: "detail", "aria-label": "Selected key" });
  const prefix = h("input", { name: "prefix", value: text(search.prefix), placeholder: "all keys", "aria-label": "Prefix or first key", spellcheck: "false", autocomplete: "off", autocapitalize: "off" });
  const end = h("input", { name: "end", value: text(search.end), placeholder: "to the end", "aria-label": "Key behind the range", spellcheck: "false", autocomplete: "off", autocapitalize: "off" });
  const separator = h("input", { name: "separator", value: search.separator, size: 2, "aria-label": "Separator of folders", spellcheck: "false", autocomplete: "off" });
  const kind = h("select", { name: "kind", "aria-label": "What to search by", onchange: () => apply() },
    h("option", { value: "prefix" }, "Prefix"), h("option", { value: "range" }, "Range"));
  kind.value = search.range ? "range" : "prefix";
  const form = h("form", { class: "search", onsubmit: (event) => { event.preventDefault(); apply(); } },
    kind, prefix, h("span", { class: "until" }, "to", end),
    h("label", { class: "separator", title: "Keys are shown as folders, divided by this text" }, "by", separator),
    h("button", {}, "Search"));

  async function apply() {
    Object.assign(search, { prefix: parse(prefix.value), end: parse(end.value), range: kind.value === "range", separator: parse(separator.value) });
    form.classList.toggle("range", search.range);
    prefix.placeholder = search.range ? "from the first" : "all keys";
    const keys = new Tree(search.separator, {
      open: openKey,
      only: (folder) => { prefix.value = text(folder); kind.value = "prefix"; apply(); },
    });
    keys.selected = current?.tree.selected;
    current = { tree: keys, pane, view, apply };
    tree.replaceChildren(keys.element);
    found.textContent = "";
    const listing = search.range
      ? new Listing("", "", search.prefix, search.end || "\0")
      : new Listing(search.prefix, search.separator);
    try {
      await keys.load(listing);
    } catch (error) {
      if (signal.aborted || current.tree !== keys) return;
      tree.replaceChildren(note(error.message, "error"));
      if (error.denied) await offerPermitted(tree, keys);
      return;
    }
    if (signal.aborted || current.tree !== keys) return;
    const what = search.range ? " in this range" : search.prefix ? " with this prefix" : "";
    found.replaceChildren(h("span", {}, listing.total === 0 ? `No keys${what}` : `${plural(listing.total, "key")}${what}`));
    if (quorum.lost) found.append(h("span", { class: "warn" }, "There is no quorum: this is what one member has, and may be outdated."));
    if (!search.range && search.prefix) {
      found.append(h("a", { href: `#live/${toPath(search.prefix)}` }, "watch"));
      if (listing.total === 0) found.append(h("a", { href: `#keys/${toPath(search.prefix)}` }, "look for a deleted key"));
      if (session.write && listing.total > 0) {
        found.append(h("button", { type: "button", class: "link danger", onclick: () => deletePrefix(search.prefix, apply) }, "delete all…"));
      }
    }
    if (session.write) {
      found.append(h("button", { type: "button", class: "link", onclick: () => createKey(search.range ? "" : search.prefix, (key) => { apply(); openKey(key); }) }, "new key"));
    }
  }

  const view = h("div", { class: "keys" }, h("div", { class: "browse" }, form, found, tree), pane);
  main.append(h("h1", { class: "hidden" }, "Keys"), view);
  apply();
  navigate(path);
}

/** Shows the ranges that the user's roles permit, if the user may not read all keys. */
async function offerPermitted(place, tree) {
  const ranges = await permitted().catch(() => []);
  const readable = ranges.filter((range) => range.read);
  if (readable.length === 0) {
    place.append(note("If your user may read some keys, search for their prefix."));
    return;
  }
  place.replaceChildren(note(`${session.user} may not read all of these keys, but may read:`), tree.element);
  tree.element.replaceChildren();
  tree.addRanges(readable.map(({ start, end, title }) => ({ start, end, title })));
}

/** Selects the key in the address. Returns false if this view is not open. */
export function navigate(path) {
  if (!current?.view.isConnected) return false;
  const { pane, tree, view, apply } = current;
  const key = fromPath(path);
  view.classList.toggle("open", key !== "");
  tree.select(key);
  if (key === "") {
    pane.token = undefined;
    pane.replaceChildren(note("Select a key to see its value. Arrow keys move through the tree, Enter opens."));
    return true;
  }
  detail.show(pane, key, apply);
  return true;
}

