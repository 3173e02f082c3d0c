// A tree of keys. It loads the next page of rows when the user scrolls to it. All rows are siblings in one list.

import { prefixEnd, show } from "./bytes.js";
import { h, note, number } from "./dom.js";
import { Listing } from "./listing.js";

export class Tree {
  /** `open` is called with the key that the user selects, `only` with the folder that the user wants to see alone. */
  constructor(separator, { open, only }) {
    this.separator = separator;
    this.open = open;
    this.only = only;
    this.element = h("div", { role: "tree", class: "tree", "aria-label": "Keys", onkeydown: (event) => this.#key(event), onclick: (event) => this.#click(event) });
    this.rows = new WeakMap();
    this.seen = new IntersectionObserver((entries) => {
      for (const entry of entries) if (entry.isIntersecting) this.#more(entry.target);
    }, { root: null, rootMargin: "400px" });
  }

  /** Adds the first page of a listing at the end of the tree. */
  load(listing) {
    return this.#more(this.#insert({ listing, level: 1 }));
  }

  /** Adds a folder for each of these ranges: `{ start, end, title }`. */
  addRanges(ranges) {
    for (const { start, end, title } of ranges) this.#insert({ level: 1, title, listing: undefined, range: [start, end] });
    this.#focusable();
  }

  /** Marks a key as selected. Its row may be loaded later. */
  select(key) {
    this.selected = key;
    for (const row of this.element.querySelectorAll(".leaf")) row.ariaSelected = String(this.rows.get(row).key === key);
  }

  /** Inserts a row before another one, or at the end. */
  #insert(entry, before = null) {
    const { level, listing, prefix = "" } = entry;
    const indent = h("span", { class: "indent" });
    indent.style.width = `${(level - 1) * 14}px`;
    let row;
    if (listing) {
      row = h("div", { role: "treeitem", class: "more quiet" }, indent, "Loading…");
      this.seen.observe(row);
    } else if (entry.folder !== undefined || entry.range) {
      const count = h("span", { class: "count" });
      const name = entry.title ?? show(entry.folder.slice(prefix.length));
      row = h("div", { role: "treeitem", class: "folder", "aria-expanded": "false" }, indent, h("span", { class: "arrow", "aria-hidden": "true" }), h("span", { class: "key" }, name),
        entry.folder !== undefined && h("button", { type: "button", class: "only", tabindex: -1, title: "Show only these keys (o)" }, "only"),
        count);
      entry.counted = (keys) => { count.textContent = number(keys); };
    } else {
      row = h("div", { role: "treeitem", class: "leaf" }, indent, h("span", { class: "arrow" }), h("span", { class: "key" }, show(entry.key.slice(prefix.length)) || "(the prefix itself)"));
      row.ariaSelected = String(entry.key === this.selected);
    }
    row.ariaLevel = level;
    row.tabIndex = -1;
    this.rows.set(row, entry);
    this.element.insertBefore(row, before);
    return row;
  }

  /** Replaces the placeholder row of a listing by the next page. */
  async #more(row) {
    const entry = this.rows.get(row);
    if (!entry?.listing || entry.loading) return;
    entry.loading = true;
    this.seen.unobserve(row);
    const { listing, level } = entry;
    let count = 0;
    try {
      await listing.page((found) => {
        if (!row.isConnected) return;
        this.#insert(Object.assign(found, { level, prefix: listing.prefix }), row);
        count += 1;
        if (count === 1) this.#focusable();
      });
    } catch (error) {
      row.replaceChildren(note(error.message, "error"));
      if (level === 1) throw error;
      return;
    }
    if (!row.isConnected) return;
    const focused = row === document.activeElement;
    if (!listing.done) this.#insert({ listing, level }, row);
    if (focused) (row.previousElementSibling ?? row.nextElementSibling)?.focus();
    row.remove();
    this.#focusable();
  }

  /** Makes sure that one row can be focused with the Tab key. */
  #focusable() {
    if (!this.element.querySelector("[tabindex='0']") && this.element.firstElementChild) this.element.firstElementChild.tabIndex = 0;
  }

  #focus(row) {
    if (!row) return;
    for (const one of this.element.querySelectorAll(":scope > [tabindex='0']")) one.tabIndex = -1;
    row.tabIndex = 0;
    row.focus();
  }

  #toggle(row, expand = row.ariaExpanded !== "true") {
    const entry = this.rows.get(row);
    const level = Number(row.ariaLevel);
    if (expand === (row.ariaExpanded === "true")) return;
    row.ariaExpanded = String(expand);
    if (expand) {
      const prefix = entry.folder ?? (entry.range[1] === prefixEnd(entry.range[0]) ? entry.range[0] : undefined);
      const listing = prefix === undefined ? new Listing("", "", ...entry.range) : new Listing(prefix, this.separator);
      this.#more(this.#insert({ listing, level: level + 1 }, row.nextSibling));
      return;
    }
    while (Number(row.nextElementSibling?.ariaLevel) > level) row.nextElementSibling.remove();
  }

  #activate(row) {
    const entry = this.rows.get(row);
    if (entry.listing) this.#more(row);
    else if (row.ariaExpanded) this.#toggle(row);
    else this.open(entry.key);
  }

  #click(event) {
    const row = event.target.closest("[role=treeitem]");
    if (!row) return;
    if (event.target.closest(".only")) {
      this.only(this.rows.get(row).folder);
      return;
    }
    this.#focus(row);
    this.#activate(row);
  }

  #key(event) {
    const row = event.target.closest("[role=treeitem]");
    if (!row || event.ctrlKey || event.metaKey || event.altKey) return;
    const parent = () => {
      let above = row.previousElementSibling;
      while (above && Number(above.ariaLevel) >= Number(row.ariaLevel)) above = above.previousElementSibling;
      return above;
    };
    const entry = this.rows.get(row);
    const actions = {
      ArrowDown: () => this.#focus(row.nextElementSibling),
      ArrowUp: () => this.#focus(row.previousElementSibling),
      ArrowRight: () => (row.ariaExpanded === "false" ? this.#toggle(row, true) : this.#focus(row.ariaExpanded && row.nextElementSibling)),
      ArrowLeft: () => (row.ariaExpanded === "true" ? this.#toggle(row, false) : this.#focus(parent())),
      Home: () => this.#focus(this.element.firstElementChild),
      End: () => this.#focus(this.element.lastElementChild),
      Enter: () => this.#activate(row),
      " ": () => this.#activate(row),
      o: () => entry.folder !== undefined && this.only(entry.folder),
    };
    if (!actions[event.key]) return;
    event.preventDefault();
    actions[event.key]();
  }
}
