// The view of users and roles. It also checks what a user may do to a key.

import { call, session } from "./api.js";
import { parse } from "./bytes.js";
import { h, note } from "./dom.js";
import { covers, ofRole, permitted, rolesOf } from "./permissions.js";

/** Describes what a user may do to a key, and which roles permit it. */
async function verdict(user, key) {
  const permissions = (await permitted(user)).filter((one) => covers(one, key));
  const by = (kind) => [...new Set(permissions.filter((one) => one[kind]).map((one) => one.role))];
  const part = (kind) => {
    const roles = by(kind);
    return roles.length === 0
      ? [h("strong", { class: "bad" }, `may not ${kind}`), " it"]
      : [h("strong", { class: "good" }, `may ${kind}`), ` it (${roles.length === 1 ? "role" : "roles"} ${roles.join(", ")})`];
  };
  return h("p", {}, `${user} `, part("read"), " and ", part("write"), ".");
}

const rights = ({ read, write }) => (read && write ? "read, write" : read ? "read" : "write");

export function show(main, _path, signal) {
  const status = h("div", { role: "status" }, note("Loading…"));
  const users = h("tbody");
  const roles = h("tbody");
  const names = h("datalist", { id: "users" });
  const answer = h("div", { role: "status" });
  const user = h("input", { list: "users", required: true, "aria-label": "User", placeholder: "user", value: session.user ?? "", autocomplete: "off", spellcheck: "false" });
  const key = h("input", { required: true, "aria-label": "Key", placeholder: "key", autocomplete: "off", spellcheck: "false" });
  const headings = (...titles) => h("thead", {}, h("tr", {}, titles.map((title) => h("th", { scope: "col" }, title))));
  main.append(
    h("h1", {}, "Access"), status,
    h("form", { class: "search", onsubmit: async (event) => {
      event.preventDefault();
      answer.replaceChildren(await verdict(user.value, parse(key.value)).catch((error) => note(error.message, "error")));
    } }, "What may ", user, " do to ", key, h("button", {}, "Check")), answer, names,
    h("h1", {}, "Users"), h("table", { class: "cards" }, headings("User", "Roles"), users),
    h("h1", {}, "Roles"), h("table", { class: "cards" }, headings("Role", "Permissions"), roles));

  async function load() {
    try {
      // Members before 3.5 do not report whether authentication is enabled.
      const enabled = await call("auth/status").then((found) => found.enabled === true, () => undefined);
      if (enabled === false) status.replaceChildren(note("Authentication is disabled: every client that can connect may do everything. Before you run etcdctl auth enable, give each running client a user and a role: clients without one, such as the API server of Kubernetes, are refused from that moment on.", "warn"));
      else status.replaceChildren();
      const all = await call("auth/user/list").then((found) => found.users ?? [], (error) => {
        if (!error.denied || !session.user) throw error;
        status.replaceChildren(note(`${session.user} may see only their own roles.`));
        return [session.user];
      });
      const of = await Promise.all(all.map(rolesOf));
      const known = await call("auth/role/list").then((found) => found.roles ?? [], () => [...new Set(of.flat())]);
      const permissions = await Promise.all(known.map((role) => (role === "root" ? [] : ofRole(role))));
      if (signal.aborted) return;
      names.replaceChildren(...all.map((name) => h("option", { value: name })));
      users.replaceChildren(...all.map((name, index) => h("tr", {}, h("th", { scope: "row" }, name), h("td", { "data-label": "Roles" }, of[index].join(", ") || "none"))));
      roles.replaceChildren(...known.map((role, index) => h("tr", {}, h("th", { scope: "row" }, role), h("td", { "data-label": "Permissions" },
        role === "root" ? "everything" : permissions[index].length === 0 ? "none" : h("ul", {}, permissions[index].map((one) => h("li", {}, h("span", { class: "key" }, one.title), h("span", { class: "quiet" }, ` ${rights(one)}`))))))));
      if (all.length === 0) users.append(h("tr", {}, h("td", { colspan: 2, class: "quiet" }, "There are no users.")));
      if (known.length === 0) roles.append(h("tr", {}, h("td", { colspan: 2, class: "quiet" }, "There are no roles.")));
    } catch (error) {
      status.replaceChildren(note(error.message, "error"));
    }
  }
  load();
}

