// Shows how two values differ. Only values with the same bytes are called equal.

import { view as difference } from "./diff.js";
import { h, note } from "./dom.js";
import { read } from "./value.js";

/** Control characters, which the text of a value does not show. */
const INVISIBLE = /[\u0000-\u0008\u000b-\u001f\u007f]/;

/**
 * Compares two values in the most readable form that shows a difference.
 * @param {string} before
 * @param {string} after
 * @param {boolean} reveal whether Secrets are shown
 * @returns {Promise<HTMLElement>}
 */
export async function compare(before, after, reveal = false) {
  if (before === after) return note("The values are equal.");
  const sides = await Promise.all([before, after].map(async (bytes) => (bytes === "" ? undefined : read(bytes, { reveal }))));
  const values = sides.filter(Boolean);
  const place = h("div");
  if (values.some((value) => value.masked)) {
    const texts = sides.map((value) => value?.format(value.forms[0]) ?? "");
    const button = h("button", { type: "button", onclick: async () => {
      place.replaceWith(await compare(before, after, true).catch((error) => note(error.message, "error")));
    } }, "Compare the secret");
    const isHidden = texts[0] === texts[1];
    place.append(note(isHidden ? "The values differ, but not in what is shown of a masked Secret." : "What is masked may differ too."), button, isHidden ? "" : difference(...texts));
    return place;
  }
  const shared = values[0].forms.filter((form) => values.every((value) => value.forms.includes(form)));
  for (const form of shared.filter((name) => name !== "Text" || !INVISIBLE.test(before + after))) {
    const texts = sides.map((value) => value?.format(form) ?? "");
    if (texts[0] === texts[1]) continue;
    if (form !== shared[0]) place.append(note(`The bytes differ in a way that the form ${shared[0]} does not show.`));
    place.append(difference(...texts));
    break;
  }
  return place;
}
