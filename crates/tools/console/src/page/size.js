// The view of what fills the database: a map of the prefixes below a prefix, and the same as a table.

import { compute } from "./api.js";
import { fromBase64, fromPath, parse, show as text, toBase64, toPath } from "./bytes.js";
import { h, meter, note, number, plural, size, table } from "./dom.js";
import { divide } from "./treemap.js";

/** @typedef {{ name: string, isKey?: boolean, isRest?: boolean, keys: number, live: number, history: number }} Entry */
/** @typedef {{ hasHistory: boolean, total: Entry, entries: Entry[], largest: Entry[] }} Usage */

/** Height of the title of a tile, in pixels. */
const TITLE = 24;
/** Tiles below this width and height in pixels have no title. */
const LABELLED = { width: 64, height: 24 };

let separator = "/";
/** Whether the user has agreed that all keys are read from members of etcd. */
let mayScan = false;

/** @type {(entry: Entry) => number} */
const bytes = (entry) => entry.live + entry.history;
/** @type {(entry: Entry) => string | undefined} */
const address = (entry) => (entry.isRest ? undefined : `#${entry.isKey ? "keys" : "size"}/${toPath(entry.name)}`);
/** @type {(entry: Entry, prefix: string) => string} */
const label = (entry, prefix) => (entry.isRest ? entry.name : text(entry.name.slice(prefix.length) || entry.name));

/** @type {(prefix: string, inner: boolean, signal: AbortSignal) => Promise<Usage>} */
async function usage(prefix, inner, signal) {
  const found = await compute("usage", { prefix: toBase64(prefix), separator: toBase64(separator), inner, scan: mayScan }, signal);
  for (const entry of [...found.entries, ...found.largest]) entry.name = fromBase64(entry.name);
  if (found.more > 0) found.entries.push({ ...found.rest, name: `${number(found.more)} more`, isRest: true });
  return found;
}

/**
 * Returns the tiles of some entries. `deeper` are the entries of the next level, which are drawn inside them.
 * @type {(entries: Entry[], deeper: Entry[], prefix: string, width: number, height: number) => HTMLElement[]}
 */
function tiles(entries, deeper, prefix, width, height) {
  const visible = entries.filter((entry) => bytes(entry) > 0);
  return divide(visible.map(bytes), width, height).map((box, at) => {
    const entry = visible[at];
    const title = `${label(entry, "")}\n${plural(entry.keys, "key")}, ${size(entry.live)}${entry.history > 0 ? `, and ${size(entry.history)} of history` : ""}`;
    const inside = deeper.filter((one) => !entry.isKey && !entry.isRest && !one.isRest && one.name.startsWith(entry.name));
    const isDivided = inside.length > 0 && box.width > 2 * LABELLED.width && box.height > 3 * TITLE;
    const tile = h("div", { class: `tile${entry.isRest ? " rest" : ""}${isDivided ? " divided" : ""}` },
      // The table has the same links for the keyboard.
      h("a", { href: address(entry), title, tabindex: -1 }, box.width >= LABELLED.width && box.height >= LABELLED.height
        && [h("span", { class: "key" }, label(entry, prefix)), box.height >= 2 * TITLE && h("small", {}, size(bytes(entry)))]));
    Object.assign(tile.style, { left: `${box.x}px`, top: `${box.y}px`, width: `${box.width}px`, height: `${box.height}px` });
    tile.style.setProperty("--history", `${(100 * entry.history) / bytes(entry)}%`);
    if (isDivided) {
      const others = (part) => Math.max(0, inside.reduce((left, one) => left - one[part], entry[part]));
      const rest = { name: "more", isRest: true, keys: others("keys"), live: others("live"), history: others("history") };
      tile.append(h("div", {}, tiles([...inside, rest], [], entry.name, box.width - 8, box.height - TITLE - 5)));
    }
    return tile;
  });
}

/** @type {(found: Usage, deeper: Entry[], prefix: string, signal: AbortSignal) => HTMLElement} */
function map(found, deeper, prefix, signal) {
  const element = h("div", { class: "map", "aria-hidden": "true" });
  const observer = new ResizeObserver(() => element.replaceChildren(...tiles(found.entries, deeper, prefix, element.clientWidth, element.clientHeight)));
  observer.observe(element);
  signal.addEventListener("abort", () => observer.disconnect());
  return element;
}

/** @type {(name: string, entries: Entry[], found: Usage, prefix: string) => HTMLElement} */
function list(name, entries, found, prefix) {
  return table(name, [name === "prefixes" ? "Prefix or key" : "Key", "Share", "Keys", "Live", ...(found.hasHistory ? ["History"] : [])], entries.map((entry) => [
    h("a", { class: entry.isRest ? "quiet" : "key", href: address(entry) }, label(entry, prefix)),
    meter(bytes(entry) / bytes(found.total)),
    number(entry.keys), size(entry.live), ...(found.hasHistory ? [size(entry.history)] : [])]));
}

/**
 * Returns links to the prefixes that lead to this one.
 * @param {string} prefix
 */
function trail(prefix) {
  const links = [h("a", { href: "#size/" }, "all keys")];
  for (let start = 0; start < prefix.length;) {
    const next = prefix.indexOf(separator, start + 1);
    const end = next < 0 ? prefix.length : next + separator.length;
    links.push(" › ", h("a", { class: "key", href: `#size/${toPath(prefix.slice(0, end))}` }, text(prefix.slice(start, end))));
    start = end;
  }
  return links;
}

/** @type {(prefix: string, signal: AbortSignal) => Promise<HTMLElement[]>} */
async function content(prefix, signal) {
  const found = await usage(prefix, false, signal);
  const { total, hasHistory } = found;
  if (bytes(total) === 0) return [note(prefix ? "There are no keys with this prefix." : "There are no keys.")];
  // From etcd, the next level would cost another read of all keys.
  const deeper = hasHistory ? (await usage(prefix, true, signal)).entries : [];
  return [
    h("p", { class: "found" }, h("span", {}, plural(total.keys, "key")), h("span", { class: "legend" }, `${size(total.live)} live`),
      hasHistory ? h("span", { class: "legend old" }, `${size(total.history)} of history, which a compaction removes`) : h("span", {}, "etcd does not report the size of the history."),
      h("a", { href: `#live/${toPath(prefix)}` }, "watch")),
    map(found, deeper, prefix, signal),
    h("div", { class: "columns" },
      h("section", {}, h("h1", {}, "Prefixes"), list("prefixes", found.entries, found, prefix)),
      h("section", {}, h("h1", {}, "Largest keys"), list("largest", found.largest, found, prefix))),
  ];
}

/** @type {(main: HTMLElement, path: string, signal: AbortSignal) => void} */
export function show(main, path, signal) {
  const prefix = fromPath(path);
  const place = h("div");
  const heading = h("p", { class: "trail" });
  const input = h("input", { value: text(separator), size: 2, required: true, "aria-label": "Separator of prefixes", spellcheck: "false", autocomplete: "off" });
  let reading = new AbortController();

  async function load() {
    reading.abort();
    reading = new AbortController();
    const current = AbortSignal.any([signal, reading.signal]);
    separator = parse(input.value) || "/";
    heading.replaceChildren(...trail(prefix));
    place.replaceChildren(note("Counting…"));
    const children = await content(prefix, current).catch((error) => {
      if (error.unimplemented) {
        return [note("The members run etcd, which does not report what fills its database. The page can count by reading all keys and values, again for each prefix that you open."),
          h("button", { type: "button", onclick: () => { mayScan = true; load(); } }, "Read the keys")];
      }
      return [note(error.denied ? "This view needs a user who may read all keys with this prefix. Add a prefix to the address, as in #size//app/." : error.message, "error")];
    });
    if (!current.aborted) place.replaceChildren(...children);
  }

  main.append(
    h("h1", { class: "hidden" }, "Size"),
    h("form", { class: "search", onsubmit: (event) => { event.preventDefault(); load(); } },
      heading, h("label", { class: "separator" }, "by", input), h("button", {}, "Count again")),
    place);
  load();
}
