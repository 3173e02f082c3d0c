// The frame of the page: navigation, a one-word status of the cluster, and keyboard shortcuts.

import { session } from "./api.js";
import { hasDraft, mayLeave } from "./draft.js";
import { h, update } from "./dom.js";
import { latest, onSample, run } from "./sampler.js";
import * as access from "./access.js";
import * as cluster from "./cluster.js";
import * as keys from "./keys.js";
import * as leases from "./leases.js";
import * as live from "./live.js";
import * as load from "./load.js";
import * as size from "./size.js";

/** @type {[string, string, { show(main: HTMLElement, path: string, signal: AbortSignal): void, navigate?(path: string): boolean }][]} */
const VIEWS = [
  ["cluster", "Cluster", cluster],
  ["keys", "Keys", keys],
  ["live", "Live", live],
  ["leases", "Leases", leases],
  ["access", "Access", access],
  ["size", "Size", size],
  ["load", "Load", load],
];
const THEMES = ["auto", "light", "dark"];

const main = document.getElementById("main");
const health = document.getElementById("health");
const links = VIEWS.map(([name, title], index) => h("a", { href: `#${name}`, "aria-keyshortcuts": index + 1 }, title));
document.getElementById("views").append(...links);
document.getElementById("session").textContent = [session.user && `as ${session.user}`, session.write ? "writing allowed" : "read-only"].filter(Boolean).join(" · ");

let shown = new AbortController();

/** Shows the view in the address: `#view/path`. */
function route() {
  const [, name, path] = /^#?([^/]*)\/?(.*)$/s.exec(location.hash);
  const index = Math.max(0, VIEWS.findIndex(([view]) => view === name));
  const [, title, view] = VIEWS[index];
  links.forEach((link, at) => { link.ariaCurrent = at === index ? "page" : null; });
  document.title = `${title} · etcd console`;
  if (main.dataset.view === VIEWS[index][0] && view.navigate?.(path)) return;
  shown.abort();
  shown = new AbortController();
  main.dataset.view = VIEWS[index][0];
  main.replaceChildren();
  view.show(main, path, shown.signal);
}

function theme(name) {
  document.documentElement.dataset.theme = name;
  document.getElementById("theme").title = `Colours: ${name}`;
  localStorage.setItem("theme", name);
}

onSample((sample) => {
  const [worst] = sample.problems;
  const kind = worst?.severity ?? "good";
  const text = { good: "healthy", warn: "needs attention", bad: "in trouble" }[kind];
  update(health, h("a", { href: "#cluster", class: `health ${kind}`, title: worst?.text }, text));
});

document.getElementById("theme").addEventListener("click", () => {
  theme(THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % THEMES.length]);
});
addEventListener("hashchange", async ({ oldURL, newURL }) => {
  if (hasDraft()) {
    history.replaceState(null, "", oldURL);
    if (!await mayLeave()) return;
    history.replaceState(null, "", newURL);
  }
  route();
});
addEventListener("keydown", (event) => {
  const target = /** @type {Element} */ (event.target);
  const link = links[Number(event.key) - 1];
  if (event.ctrlKey || event.metaKey || event.altKey || target.closest("input, textarea, select, dialog")) return;
  if (link) link.click();
  else if (event.key === "/") main.querySelector("input")?.focus();
  else return;
  event.preventDefault();
});

theme(THEMES.includes(localStorage.getItem("theme")) ? localStorage.getItem("theme") : "auto");
route();
if (!latest()) run();
