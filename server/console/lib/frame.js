// Everything around a view: the navigation, the state of the connection, the user and the theme.

import { BASE } from "./address.js";
import { h, render } from "./dom.js";
import { icon } from "./icons.js";
import { href, mayLeave, viewName } from "./router.js";
import { logOut, token } from "./session.js";
import { state, subscribe } from "./state.js";
import { theme } from "./storage.js";
import { userText } from "./text.js";
import { button, toasts } from "./widgets.js";

/** @typedef {{ name: string, title: string, icon: import('./icons.js').IconName }} Destination */

const LINKS = {
  connecting: { tone: "neutral", label: "Connecting", title: "", text: "" },
  live: { tone: "ok", label: "Live", title: "", text: "" },
  "no-quorum": {
    tone: "warn",
    label: "No quorum",
    title: "This member has no quorum.",
    text: "Writes fail, and the data may be out of date. The page recovers when a majority of the members is back.",
  },
  lost: {
    tone: "bad",
    label: "Offline",
    title: "The member does not answer.",
    text: "You see the last data that it sent. The page keeps trying, and recovers by itself.",
  },
};

/** @param {Destination[]} destinations */
export function mountFrame(destinations) {
  const nav = h("nav", { "aria-label": "Views" });
  const foot = h("div", { class: "sidebar-foot" });
  const banner = h("div", { class: "banner-slot", role: "alert" });
  const outlet = h("div", { class: "outlet", tabindex: -1 });
  const draw = () => {
    const refused = { tone: "bad", title: "The member refuses this page.", text: userText(state.refusal) };
    const { tone, title, text } = state.link === "lost" && state.refusal ? refused : LINKS[state.link];
    render(nav, destinations.map(navLink));
    render(foot, connection(), h("div", { class: "account" }, account(), themeButton(draw)));
    render(
      banner,
      title && h("div", { class: `banner ${tone}` }, icon("alert"), h("p", null, h("strong", null, title), " ", text)),
    );
    document.documentElement.dataset["theme"] = theme.get();
  };
  document.body.append(
    h(
      "header",
      { class: "sidebar" },
      h("button", { class: "skip button", onclick: () => outlet.focus() }, "Skip to the content"),
      h(
        "a",
        { class: "brand", href: href("") },
        h("img", { src: `${BASE}logo.svg`, alt: "", width: 28, height: 28 }),
        "Quorate",
      ),
      nav,
      foot,
    ),
    h("main", null, banner, outlet, toasts),
  );
  document.addEventListener("keydown", focusSearch);
  subscribe(draw);
  draw();
  return { outlet, draw };
}

/** @param {Destination} destination */
function navLink(destination) {
  const isCurrent = destination.name === viewName();
  return h(
    "a",
    { href: href(destination.name), "aria-current": isCurrent && "page" },
    icon(destination.icon),
    destination.title,
  );
}

function connection() {
  const { tone, label } = LINKS[state.link];
  const { status } = state;
  return h(
    "div",
    { class: "connection" },
    h("span", { class: `dot ${tone}` }),
    h("span", null, label),
    status?.member &&
      h("span", { class: "muted member" }, userText(status.member.name, { max: 40 }), ` · ${status.version}`),
  );
}

function account() {
  const { auth } = state;
  const leave = async () => (await mayLeave(new URL(href(""), location.href))) && logOut(href(""));
  return [
    auth?.enabled
      ? h("span", { class: "who" }, icon("user"), auth.caller ? userText(auth.caller, { max: 40 }) : "API token")
      : h("span", { class: "who muted" }, auth && "No access control"),
    // A client certificate stays with the browser, so its user cannot log out.
    token.get() && button("", leave, { icon: "logout", kind: "quiet", small: true, label: "Log out" }),
  ];
}

/** @param {() => void} draw */
function themeButton(draw) {
  const chosen = theme.get();
  const next = chosen === "light" ? "dark" : chosen === "dark" ? "" : "light";
  const change = () => {
    theme.set(next);
    draw();
  };
  return button("", change, {
    icon: chosen === "light" ? "sun" : chosen === "dark" ? "moon" : "screen",
    kind: "quiet",
    small: true,
    label: `Theme: ${chosen || "system"}. Change to ${next || "system"}`,
  });
}

/** @param {KeyboardEvent} event */
function focusSearch(event) {
  const isTyping = event.target instanceof Element && event.target.closest("input, textarea, select, dialog");
  const search = document.querySelector("input[type=search]");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping || !(search instanceof HTMLInputElement)) return;
  event.preventDefault();
  search.focus();
  search.select();
}
