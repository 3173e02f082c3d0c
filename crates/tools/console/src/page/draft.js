// Keeps what the user has typed into the editor from being lost without a question.

import { h } from "./dom.js";

/**
 * Whether the open editor has changes that are not saved.
 * @type {() => boolean}
 */
export const hasDraft = () => document.querySelector(".editor[data-changed]") !== null;

/**
 * Resolves to true if there is no draft, or if the user gives it up.
 * @returns {Promise<boolean>}
 */
export function mayLeave() {
  if (!hasDraft()) return Promise.resolve(true);
  const { promise, resolve } = Promise.withResolvers();
  const dialog = h("dialog", { onclose: () => { dialog.remove(); resolve(dialog.returnValue === "discard"); } },
    h("h2", {}, "Discard your changes?"), h("p", {}, "The value that you are editing is not saved."),
    h("div", { class: "actions" },
      h("button", { type: "button", onclick: () => dialog.close() }, "Keep editing"),
      h("button", { type: "button", class: "danger", onclick: () => dialog.close("discard") }, "Discard")));
  document.body.append(dialog);
  dialog.showModal();
  return promise;
}

/**
 * Returns a handler that runs `action` if the draft may be lost.
 * @type {(action: () => unknown) => () => Promise<void>}
 */
export const leaving = (action) => async () => {
  if (await mayLeave()) action();
};

addEventListener("beforeunload", (event) => {
  if (hasDraft()) event.preventDefault();
});
