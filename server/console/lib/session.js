// The token of this page, and the logout.
//
// The pages of a tab share the token in `sessionStorage`. The browser keeps earlier pages alive for its Back button, and
// gives a duplicated tab a copy of that storage. So the first login of a tab also gets a random id, which is valid while
// `localStorage` has a mark for it. A logout removes the mark, and so reaches each copy, even one that is closed now.
//
// Invariants:
// - The token is no cookie, so the browser never adds it to a request of another site. It is never in `localStorage`.
// - A page is outdated after a logout, or after another page of its tab has changed the token. That is final.
// - An outdated page shows nothing, sends nothing, and leaves the storage alone.

import { hex } from "./bytes.js";
import { stored } from "./storage.js";

const tabToken = stored("sessionStorage", "quorate-token");
const tabLogin = stored("sessionStorage", "quorate-login");
const markOf = (/** @type {string} */ login) => stored("localStorage", `quorate-login-${login}`);

if (isLoggedOut(tabLogin.get())) forget();

let ownToken = tabToken.get();
let ownLogin = tabLogin.get();
/** False if the browser has refused to store the token. No other page can then tell this one of a logout. */
let isStored = true;
let wasOutdated = false;
let endView = () => {};

/** The session or API token. */
export const token = {
  get: () => (isOutdated() ? "" : ownToken),
  /** @param {string} next Empty when the member has refused the token. That is no logout, so copies keep their edits. */
  set(next) {
    if (isOutdated() || next === ownToken) return;
    ownToken = next;
    isStored = tabToken.set(next);
    if (ownLogin || !isStored) return;
    const login = Array.from(crypto.getRandomValues(new Uint8Array(8)), hex).join("");
    if (markOf(login).set("1") && tabLogin.set(login)) ownLogin = login;
  },
};

/** @param {() => void} unmount Ends the view without a question about its unsaved edit. */
export function startSession(unmount) {
  endView = unmount;
  const { classList } = document.documentElement;
  window.addEventListener("storage", isOutdated);
  // A browser may paint a page from its back/forward cache before the page's scripts run again.
  window.addEventListener("pagehide", () => classList.add("cached"));
  window.addEventListener("pageshow", ({ persisted }) => {
    if (!persisted) return;
    if (wasOutdated || !isStored) startAgain();
    else if (!isOutdated()) classList.remove("cached");
  });
}

/** Compares this page with the storage. A page that has become outdated is emptied, and loads again. */
export function isOutdated() {
  if (wasOutdated || !isStored) return wasOutdated;
  if (tabToken.get() !== ownToken || tabLogin.get() !== ownLogin || isLoggedOut(ownLogin)) startAgain();
  return wasOutdated;
}

/** @param {string} url The page that asks for the next login. */
export function logOut(url) {
  markOf(ownLogin).set("");
  forget();
  emptyPage();
  location.assign(url);
}

/** @param {string} login */
function isLoggedOut(login) {
  return login !== "" && !markOf(login).get();
}

function forget() {
  tabToken.set("");
  tabLogin.set("");
}

function startAgain() {
  emptyPage();
  location.reload();
}

function emptyPage() {
  wasOutdated = true;
  ownToken = "";
  endView();
  document.title = "Quorate";
  document.body.replaceChildren();
  // A late answer may still open a dialog.
  document.body.hidden = true;
}
