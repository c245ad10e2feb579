// Questions in a modal dialog.

import { explain } from "./api.js";
import { h, render } from "./dom.js";
import { userText } from "./text.js";
import { button, notice } from "./widgets.js";

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {import('./dom.js').Content} body May have form fields. The one with `autofocus` gets the focus.
 * @property {string} confirm The label of the button that agrees.
 * @property {string} [cancel]
 * @property {boolean} [danger] The action destroys something, so the focus begins on the other button.
 * @property {boolean} [wide]
 * @property {() => Promise<unknown>} [action] Runs after the user agrees. The dialog stays open if the action throws or
 *   returns `false`, and shows the error.
 */

let dialogs = 0;

/**
 * Resolves to true if the user has agreed and the action has succeeded.
 * @param {Question} question
 * @returns {Promise<boolean>}
 */
export function ask({ title, body, confirm, cancel = "Cancel", danger = false, wide = false, action }) {
  const id = `dialog-${++dialogs}`;
  const problem = h("div", { class: "problems" });
  const agree = h("button", { class: `button ${danger ? "danger filled" : "primary"}` }, confirm);
  const refuse = button(cancel, () => isBusy || dialog.close());
  refuse.autofocus = danger;
  let isBusy = false;

  const onsubmit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    if (isBusy) return;
    setBusy(true);
    render(problem);
    try {
      if ((await action?.()) !== false) dialog.close("agreed");
    } catch (error) {
      render(problem, notice("bad", userText(explain(error), { max: 1200 })));
      // A browser lets a second Escape close a busy dialog. The user must still see the failure.
      if (!dialog.open && dialog.isConnected) dialog.showModal();
    }
    setBusy(false);
    if (!dialog.open) finish();
  };
  const setBusy = (/** @type {boolean} */ busy) => {
    isBusy = busy;
    for (const it of [agree, refuse]) it.setAttribute("aria-disabled", String(busy));
  };
  const oncancel = (/** @type {Event} */ event) => isBusy && event.preventDefault();
  const onclose = () => isBusy || dialog.open || finish();
  const dialog = h(
    "dialog",
    { class: wide ? "question wide" : "question", "aria-labelledby": id, oncancel, onclose },
    h(
      "form",
      { onsubmit },
      h("h2", { id }, title),
      h("div", { class: "stack" }, body, problem),
      h("div", { class: "actions" }, refuse, agree),
    ),
  );

  let finish = () => {};
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    finish = () => {
      dialog.remove();
      resolve(dialog.returnValue === "agreed");
    };
  });
}

/** Closes all questions, because their view has ended. */
export function dismissQuestions() {
  for (const dialog of document.querySelectorAll("dialog")) if (dialog.matches(".question")) dialog.close();
}
