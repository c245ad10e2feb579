// Asks for a password, or for an API token or a JWT. The dialog covers the view without ending it, so an unsaved edit survives.

import { BASE } from "./address.js";
import { call, explain, isKind } from "./api.js";
import { h, render } from "./dom.js";
import { token } from "./session.js";
import { state, subscribe, update } from "./state.js";
import { userText } from "./text.js";
import { notice, segmented } from "./widgets.js";

/** @type {HTMLDialogElement | null} */
let shown = null;

export function startLogin() {
  subscribe(() => {
    if (state.needsLogin && !shown) {
      shown = loginDialog();
      document.body.append(shown);
      shown.showModal();
    } else if (!state.needsLogin && shown) {
      shown.close();
      shown.remove();
      shown = null;
    }
  });
}

function loginDialog() {
  const method = h("div");
  const fields = h("div", { class: "stack" });
  const problem = h("div", { class: "problems" });
  const submit = h("button", { class: "button primary" }, "Log in");
  const choose = (/** @type {string} */ chosen) => {
    render(
      method,
      segmented(
        "Credentials",
        [
          ["password", "Password"],
          ["token", "API token"],
        ],
        chosen,
        choose,
      ),
    );
    render(fields, fieldsOf(chosen));
    render(problem);
  };
  const onsubmit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    if (submit.ariaDisabled === "true") return;
    submit.ariaDisabled = "true";
    render(problem);
    await logIn(new FormData(form)).catch((error) => render(problem, notice("bad", userText(explain(error)))));
    submit.ariaDisabled = "false";
  };
  const reason = state.auth?.enabled
    ? "Your session has ended. Log in again to go on where you were."
    : "This cluster has access control.";
  const form = h(
    "form",
    { class: "stack", onsubmit },
    h("img", { src: `${BASE}logo.svg`, alt: "", width: 44, height: 44 }),
    h("div", null, h("h1", { id: "login-title" }, "Log in to Quorate"), h("p", { class: "muted" }, reason)),
    method,
    fields,
    problem,
    submit,
  );
  choose("password");
  /** @type {HTMLDialogElement} */
  const dialog = h(
    "dialog",
    {
      class: "login",
      "aria-labelledby": "login-title",
      oncancel: (event) => event.preventDefault(),
      onclose: () => state.needsLogin && dialog.isConnected && dialog.showModal(),
    },
    form,
  );
  return dialog;
}

/** @param {string} method */
function fieldsOf(method) {
  /** @type {(label: string, props: import('./dom.js').Props) => HTMLElement} */
  const input = (label, props) =>
    h("label", { class: "field", key: label }, label, h("input", { required: true, ...props }));
  if (method === "token") return [input("Token", { name: "token", type: "password", autocomplete: "off" })];
  const name = state.auth?.caller;
  return [
    input("User", { name: "name", autocomplete: "username", autocapitalize: "none", value: name, autofocus: !name }),
    input("Password", {
      name: "password",
      type: "password",
      autocomplete: "current-password",
      autofocus: Boolean(name),
    }),
  ];
}

/** @param {FormData} form */
async function logIn(form) {
  const refusal = "The token is not valid. It may have expired, or have been revoked.";
  const bearer = form.has("token")
    ? String(form.get("token"))
        .trim()
        .replace(/^Bearer +/i, "")
    : (await call("auth/login", { name: form.get("name"), password: form.get("password") }, { bearer: "" })).token;
  if (/[^!-~]/.test(bearer)) throw new Error(refusal);
  const auth = await call("auth/status", {}, { bearer }).catch((error) => {
    throw isKind(error, "unauthenticated") ? new Error(refusal) : error;
  });
  if (auth.enabled && !auth.caller && !auth.caller_token_id) throw new Error(refusal);
  token.set(bearer);
  update({ auth, needsLogin: false });
}
