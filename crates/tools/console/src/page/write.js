// Changes keys. Each transaction compares the revision that the user has seen, so that it never overwrites a newer
// value.

import { call, range } from "./api.js";
import { fromBase64, fromText, parse, prefixEnd, show, toBase64, toText } from "./bytes.js";
import { compare } from "./compare.js";
import { leaving } from "./draft.js";
import { h, note, number, plural } from "./dom.js";

/** Number of keys in a transaction. Larger transactions would delay the writes of other clients. */
const DELETED_AT_ONCE = 1000;

const unchanged = (kv) => ({ key: toBase64(kv.key), target: "MOD", result: "EQUAL", mod_revision: String(kv.modified) });

/**
 * Writes a value if the key is unchanged since revision `kv.modified` (0: it does not exist). Otherwise, returns the
 * newer version of the key.
 */
async function put(kv, value) {
  const key = toBase64(kv.key);
  const answer = await call("kv/txn", {
    compare: [unchanged(kv)],
    success: [{ request_put: { key, value: toBase64(value), ignore_lease: kv.modified > 0 } }],
    failure: [{ request_range: { key } }],
  });
  if (answer.succeeded) return undefined;
  const [newer] = answer.responses?.[0]?.response_range?.kvs ?? [];
  return newer ? { key: kv.key, value: fromBase64(newer.value), modified: Number(newer.mod_revision) } : { key: kv.key, value: "", modified: 0 };
}

function fromHex(typed) {
  const digits = typed.replace(/\s+/g, "");
  if (!/^([0-9a-fA-F]{2})*$/.test(digits)) throw new Error("Hexadecimal digits come in pairs.");
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/**
 * Creates a text area for a value. A text area has only LF, so a choice beside it tells which line ends are saved. It follows
 * the first text that has any. `lineEnds` is that choice, and `bytes` returns the value.
 */
function textArea(text, attributes) {
  const choice = h("select", { "aria-label": "Line ends" }, h("option", {}, "LF"), h("option", {}, "CRLF"));
  const warning = h("span", { class: "warn", role: "status" });
  const follow = (first) => { if (first.includes("\n")) choice.value = first.includes("\r\n") ? "CRLF" : "LF"; };
  const area = h("textarea", { ...attributes, spellcheck: "false", value: text, onpaste: (event) => {
    const kept = area.value.slice(0, area.selectionStart) + area.value.slice(area.selectionEnd);
    const pasted = event.clipboardData.getData("text");
    if (!kept.includes("\n")) follow(pasted);
    const differs = choice.value === "CRLF" ? /\r(?!\n)|(?<!\r)\n/.test(pasted) : pasted.includes("\r");
    warning.textContent = differs ? " The pasted text has other line ends, which are converted." : "";
  } });
  follow(text);
  const bytes = () => fromText(choice.value === "CRLF" ? area.value.replaceAll("\n", "\r\n") : area.value);
  return { area, lineEnds: h("label", { class: "quiet" }, "Line ends ", choice, warning), bytes };
}

/** Whether a text area keeps this text: it has no control characters, and one kind of line ends. */
const isEditable = (text) => !/[\u0000-\u0008\u000b\u000c\u000e-\u001f]/.test(text) && (!text.includes("\r") || !/\r(?!\n)|(?<!\r)\n/.test(text));

/** Creates a form that changes the value of a key. `done` is called when the user saves or cancels. */
export function editor(kv, done) {
  const text = toText(kv.value);
  const binary = text === undefined || !isEditable(text);
  const start = binary ? [...kv.value].map((c) => c.charCodeAt(0).toString(16).padStart(2, "0")).join(" ") : text;
  const { area, lineEnds, bytes } = textArea(start, { "aria-label": binary ? "Value in hexadecimal" : "Value", rows: Math.min(30, Math.max(6, start.split("\n").length + 1)) });
  const messages = h("div", { role: "status" });
  const button = h("button", { type: "button", class: "primary", onclick: () => save(kv) }, "Save");

  /** Replaces the version `base`. Only the button below a conflict replaces a newer one than `kv`, because a key may be held. */
  async function save(base) {
    if (button.disabled) return;
    button.disabled = area.readOnly = true;
    try {
      const value = binary ? fromHex(area.value) : bytes();
      const newer = await put(base, value);
      if (newer !== undefined) await conflict(newer, value);
      else if (form.isConnected) done();
    } catch (error) {
      messages.replaceChildren(note(error.message, "error"));
    }
    button.disabled = area.readOnly = false;
  }

  async function conflict(newer, mine) {
    const action = newer.modified === 0 ? "Create it again" : `Replace revision ${number(newer.modified)}`;
    messages.replaceChildren(
      note(newer.modified === 0
        ? "Not saved: the key was deleted while you were editing it."
        : `Not saved: the key was changed at revision ${number(newer.modified)}, while you were editing revision ${number(kv.modified)}. Compare their value (−) with yours (+).`, "error"),
      await compare(newer.value, mine, true));
    // A button of its own, so that the second click of a double click does not hit it.
    button.hidden = true;
    messages.append(h("button", { type: "button", class: "danger", onclick: () => save(newer) }, action));
  }

  const form = h("form", {
    class: "editor",
    oninput: () => { form.dataset.changed = ""; },
    onkeydown: (event) => {
      if (event.key === "Escape") leaving(done)();
      else if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) save(kv);
      else return;
      event.preventDefault();
    },
  }, binary && note("These bytes are not plain text. Edit them in hexadecimal."), area, messages,
  h("div", { class: "actions" }, button, h("button", { type: "button", onclick: done }, "Cancel"), !binary && lineEnds, h("span", { class: "quiet" }, "Ctrl+Enter saves, Escape cancels")));

  setTimeout(() => area.focus());
  return form;
}

/**
 * Opens a dialog that asks for confirmation. `act` returns a message if it fails. It may report its progress, and gets a signal
 * that is aborted when the user closes the dialog.
 */
function ask(title, content, action, kind, act) {
  const messages = h("div", { role: "status" });
  const open = new AbortController();
  // Escape does not drop a value that the user has typed.
  const oncancel = (event) => { if (dialog.querySelector("textarea")?.value) event.preventDefault(); };
  const dialog = h("dialog", { oncancel, onclose: () => { open.abort(); dialog.remove(); } },
    h("form", {
      onsubmit: async (event) => {
        event.preventDefault();
        const button = event.submitter ?? dialog.querySelector("button");
        button.disabled = true;
        const failure = await act((progress) => messages.replaceChildren(note(progress)), open.signal).catch((error) => error.message);
        button.disabled = false;
        if (failure) messages.replaceChildren(note(failure, "error"));
        else dialog.close();
      },
    }, h("h2", {}, title), content, messages,
    h("div", { class: "actions" }, h("button", { class: kind }, action), h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"))));
  document.body.append(dialog);
  dialog.showModal();
}

export function createKey(prefix, done) {
  const key = h("input", { value: show(prefix), required: true, spellcheck: "false", autocomplete: "off" });
  const { area, lineEnds, bytes } = textArea("", { rows: 8 });
  ask("New key", [h("label", {}, "Key", key), h("label", {}, "Value", area), lineEnds], "Create", "primary", async () => {
    const name = parse(key.value);
    if (await put({ key: name, modified: 0 }, bytes())) return "There is such a key already. Open it to change it.";
    done(name);
    return undefined;
  });
}

export function deleteKey(kv, done) {
  ask("Delete this key?", h("p", { class: "key" }, show(kv.key)), "Delete", "danger", async () => {
    const answer = await call("kv/txn", { compare: [unchanged(kv)], success: [{ request_delete_range: { key: toBase64(kv.key) } }] });
    if (!answer.succeeded) return "Not deleted: the key has changed since you read it. Reload it first.";
    done();
    return undefined;
  });
}

/** Deletes the keys with a prefix. The dialog shows their number first. */
export async function deletePrefix(prefix, done) {
  const end = prefixEnd(prefix);
  const { count, revision } = await range(prefix, end, { count_only: true });
  const title = `Delete ${plural(count, "key")}`;
  ask(`${title}?`, h("p", {}, "All keys that begin with ", h("span", { class: "key" }, show(prefix)), "."), title, "danger", async (say, closed) => {
    let next = prefix;
    for (let deleted = 0; ;) {
      const { kvs } = await range(next, end, { limit: DELETED_AT_ONCE, keys_only: true });
      if (kvs.length === 0 || closed.aborted) break;
      const part = { key: toBase64(next), range_end: toBase64(`${kvs.at(-1).key}\0`) };
      const answer = await call("kv/txn", {
        compare: [{ ...part, target: "MOD", result: "LESS", mod_revision: String(revision + 1) }],
        success: [{ request_delete_range: part }],
      });
      if (!answer.succeeded) return `Stopped after ${plural(deleted, "key")}: some of the next ones have changed since they were counted. Close this and look at them.`;
      deleted += kvs.length;
      next = `${kvs.at(-1).key}\0`;
      say(`${number(deleted)} of ${number(count)} deleted`);
    }
    done();
    return undefined;
  });
}
