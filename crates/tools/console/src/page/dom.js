// Creates elements. Text always becomes a text node, so that keys and values are never interpreted as markup.

const SVG = "http://www.w3.org/2000/svg";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "value") element.value = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== undefined && child !== null && child !== false));
  return element;
}

export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);

/** Replaces the content of `element`, unless it is equal. Equal content keeps focus and selection. */
export function update(element, ...children) {
  const next = h("div", {}, ...children);
  if (element.childNodes.length === next.childNodes.length
    && [...next.childNodes].every((node, index) => node.isEqualNode(element.childNodes[index]))) return;
  element.replaceChildren(...next.childNodes);
}

// The same units as in etcdctl.
const UNITS = ["B", "kB", "MB", "GB", "TB"];

export function size(bytes) {
  let unit = 0;
  let value = Number(bytes ?? 0);
  while (value >= 1000 && unit < UNITS.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${unit === 0 || value >= 100 ? Math.round(value) : value.toFixed(1)} ${UNITS[unit]}`;
}

export const number = (value) => Number(value ?? 0).toLocaleString("en-US");
export const plural = (count, noun) => `${number(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;

/** Formats a rate or a duration with about three digits. */
export function short(value) {
  if (value === undefined || Number.isNaN(value)) return "–";
  if (value >= 10000) return `${Math.round(value / 1000)}k`;
  if (value >= 100) return String(Math.round(value));
  return value >= 10 || value === 0 ? value.toFixed(0) : value.toFixed(1);
}

export function duration(seconds) {
  const whole = Math.max(0, Math.round(Number(seconds)));
  if (whole < 120) return `${whole} s`;
  if (whole < 7200) return `${Math.floor(whole / 60)} min`;
  if (whole < 172800) return `${Math.floor(whole / 3600)} h`;
  return `${Math.floor(whole / 86400)} days`;
}

export const time = (date) => new Date(date).toLocaleTimeString("en-GB");

/** Formats an ID as etcdctl does. */
export const hex = (id) => BigInt(id ?? 0).toString(16);

/** Creates a message that is shown instead of content. */
export const note = (text, kind = "") => h("p", { class: `note ${kind}`, role: kind === "error" ? "alert" : undefined }, text);

/** Draws a part from 0 to 1 as a bar, which changes its colour at `warning`. */
export const meter = (part, warning = Infinity) => svg("svg", { class: `meter ${part >= warning ? "warn" : ""}`, viewBox: "0 0 100 4", preserveAspectRatio: "none", "aria-hidden": "true" },
  svg("rect", { class: "rail", width: 100, height: 4 }),
  svg("rect", { class: "fill", width: part > 0 ? Math.min(100, Math.max(1, Math.round(part * 100))) : 0, height: 4 }));

/** Creates a table from the content of its cells. In a narrow window it scrolls by itself. */
export const table = (name, titles, rows) => h("div", { class: "scroll" }, h("table", { class: "ranking", "data-table": name },
  h("thead", {}, h("tr", {}, titles.map((title) => h("th", { scope: "col" }, title)))),
  h("tbody", {}, rows.map((cells) => h("tr", {}, cells.map((cell) => h("td", {}, cell)))))));
