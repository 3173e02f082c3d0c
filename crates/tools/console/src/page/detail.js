// One key: its value in several forms, its revisions, and the difference between two of them.

import { range, session } from "./api.js";
import { show as text, toPath } from "./bytes.js";
import { compare as difference } from "./compare.js";
import { h, hex, note, number, size } from "./dom.js";
import { leaving } from "./draft.js";
import { deletions, previous } from "./history.js";
import { read } from "./value.js";
import { deleteKey, editor } from "./write.js";

/** Number of revisions that are loaded at once. */
const REVISIONS = 10;
/** Number of characters of a value that are shown until the user asks for the rest. More would make the page slow. */
const SHOWN = 500_000;
/** The form that the user chose last. Values that have this form are shown in it. */
let preferred;

/** Shows a key in the element `place`. `changed` is called when the user has created or deleted keys. */
export async function show(place, key, changed) {
  const token = Symbol(key);
  place.token = token;
  // Until the answer, the pane must not offer the actions of another key.
  place.replaceChildren(heading(key));
  let answer;
  try {
    answer = await range(key);
  } catch (error) {
    if (place.token === token) place.replaceChildren(heading(key), note(error.message, "error"));
    return;
  }
  if (place.token !== token) return;
  const [kv] = answer.kvs;
  if (kv) present(place, kv, changed);
  else absent(place, key, answer.revision);
}

const heading = (key, ...actions) => h("header", {}, h("a", { href: "#keys/", class: "back" }, "← Keys"), h("h2", { class: "key" }, text(key)), h("div", { class: "actions" }, actions));

function absent(place, key, revision) {
  const button = h("button", { type: "button", onclick: async () => {
    button.disabled = true;
    button.textContent = "Searching…";
    try {
      const found = await deletions(key, revision);
      if (found.length === 0) place.append(note("The history that is kept has no such key."));
      else place.append(history(place, key, found));
    } catch (error) {
      place.append(note(error.message, "error"));
    }
    button.remove();
  } }, "Search its history");
  place.replaceChildren(heading(key), note(`There is no such key at revision ${number(revision)}.`), button);
}

function present(place, kv, changed) {
  // A slow save may end after the user has opened another key.
  const reload = () => body.isConnected && show(place, kv.key, changed);
  const body = h("div", { class: "value-place" });
  const actions = [
    h("button", { type: "button", onclick: leaving(reload), title: "Read the key again" }, "Reload"),
    h("a", { class: "button", href: `#live/${toPath(kv.key)}` }, "Watch"),
    session.write && h("button", { type: "button", onclick: leaving(() => body.replaceChildren(editor(kv, reload))) }, "Edit"),
    session.write && h("button", { type: "button", class: "danger", onclick: () => deleteKey(kv, () => { reload(); changed(); }) }, "Delete"),
  ];
  const fact = (title, value) => h("div", {}, h("dt", {}, title), h("dd", {}, value));
  body.append(valueView(kv));
  place.replaceChildren(
    heading(kv.key, actions),
    h("dl", { class: "key-facts" },
      fact("Size", size(kv.value.length)),
      fact("Version", number(kv.version)),
      fact("Created at revision", number(kv.created)),
      fact("Changed at revision", number(kv.modified)),
      kv.lease === "0" ? fact("Lease", "none") : fact("Lease", h("a", { href: `#leases/${hex(kv.lease)}` }, hex(kv.lease)))),
    h("div", { class: "wide" }, body, history(place, kv.key, [kv])));
}

/** Returns an element that is filled when its content is ready. */
function later(content) {
  const place = h("div");
  content.catch((error) => note(error.message, "error")).then((element) => place.append(element));
  return place;
}

/** Shows the value of a key, with a choice of its forms. */
function valueView(kv, reveal = false) {
  if (kv.value === "") return note("The value is empty.");
  const place = later(read(kv.value, { revision: kv.modified, reveal }).then(({ masked, forms, format }) => {
    const pre = h("pre", { class: "value", tabindex: 0 });
    const rest = h("button", { type: "button", onclick: () => choose(pre.dataset.form, Infinity) }, "Show the rest");
    const choose = (name, limit = SHOWN) => {
      const whole = format(name);
      pre.textContent = whole.slice(0, limit);
      pre.dataset.form = name;
      rest.hidden = whole.length <= limit;
      for (const button of buttons) button.ariaPressed = String(button.textContent === name);
    };
    const buttons = forms.map((name) => h("button", { type: "button", onclick: () => { preferred = name; choose(name); } }, name));
    const secret = (masked || reveal) && h("button", { type: "button", class: "link", onclick: () => place.replaceWith(valueView(kv, masked)) }, masked ? "Show the secret" : "Mask the secret");
    choose(forms.includes(preferred) ? preferred : forms[0]);
    return h("div", {}, h("div", { class: "forms", role: "group", "aria-label": "Form of the value" }, buttons, secret), pre, rest);
  }));
  return place;
}

/** Shows the revisions of a key, of which two can be compared. `versions` are the newest ones. */
function history(place, key, versions) {
  const list = h("ol", { class: "revisions" }, h("li", { class: "quiet", "aria-hidden": "true" }, h("span", {}, "from"), h("span", {}, "to"), "revision"));
  const output = h("div");
  const older = h("button", { type: "button", onclick: () => extend() });
  const chosen = (name) => versions.find((version) => String(version.modified) === list.querySelector(`[name=${name}]:checked`)?.value);
  const compare = () => {
    const [before, after] = [chosen("before"), chosen("after")];
    if (!before || !after || before === after) {
      output.replaceChildren(...(after ? [after.deleted ? note("The key was deleted at this revision.") : valueView(after)] : []));
      return;
    }
    output.replaceChildren(
      h("p", { class: "quiet" }, `From revision ${number(before.modified)} to ${number(after.modified)}`),
      later(difference(before.value, after.value)));
  };
  const choice = (name, version) => h("input", { type: "radio", name, value: version.modified, onchange: compare, "aria-label": `${name === "before" ? "From" : "To"} revision ${version.modified}` });
  const add = (version) => list.append(h("li", {},
    choice("before", version), choice("after", version),
    h("span", { class: "number" }, number(version.modified)),
    h("span", { class: "quiet" }, version.deleted ? "deleted" : `version ${number(version.version)} · ${size(version.value.length)}`)));
  const label = () => {
    const last = versions.at(-1);
    older.textContent = last.version === 1 ? "Search before its creation" : "Show older revisions";
    list.classList.toggle("single", versions.length === 1);
  };

  async function extend() {
    older.disabled = true;
    const count = versions.length;
    try {
      const oldest = versions.at(-1);
      if (oldest.version === 1 && !oldest.deleted) {
        const found = await deletions(key, oldest.created - 1);
        versions.push(...found);
        if (found.length === 0) older.replaceWith(note("There is nothing older in the history that is kept."));
      }
      for (let step = 0; step < REVISIONS && versions.at(-1).version !== 1; step += 1) {
        const version = await previous(key, versions.at(-1));
        if (!version) {
          older.replaceWith(note("Older revisions were compacted."));
          break;
        }
        versions.push(version);
      }
    } catch (error) {
      older.replaceWith(note(error.message, "error"));
    }
    older.disabled = false;
    versions.slice(count).forEach(add);
    label();
    if (count === 1 && versions.length > 1) {
      list.querySelectorAll("[name=after]")[0].checked = true;
      list.querySelectorAll("[name=before]")[1].checked = true;
      compare();
    }
  }

  versions.forEach(add);
  label();
  return h("section", { class: "history" }, h("h3", {}, "History"), list, older, output);
}
