// Shows the view that the URL names: `/ui/VIEW?PARAMETERS`. User data is always in the query, because a browser
// rewrites `.` and `..` in a path.

import { BASE } from "./address.js";
import { explain, isKind } from "./api.js";
import { h, render } from "./dom.js";
import { live } from "./live.js";
import { plainText, userText } from "./text.js";
import { notice } from "./widgets.js";

/** @typedef {Record<string, string | number | null | undefined>} Params Empty values are left out. */
/**
 * @typedef {object} Page
 * @property {URLSearchParams} params Always those of the present URL.
 * @property {AbortSignal} signal Aborts when the view ends.
 * @property {(load: (signal: AbortSignal) => Promise<unknown>, options?: import('./live.js').LiveOptions) =>
 *   import('./live.js').Live} live Keeps data fresh. A failure appears above the view.
 * @property {(handler: () => void) => void} onParams Without a handler, new parameters mount the view again.
 * @property {(guard: (next: URL) => boolean | Promise<boolean>) => void} onLeave The guard may refuse a navigation.
 * @property {(subject: string | Uint8Array) => void} setTitle Names the shown thing in the title of the tab.
 */
/** @typedef {(root: HTMLElement, page: Page) => void} Mount */
/** @typedef {{ name: string, title: string, mount: Mount }} Route */
/**
 * @typedef {object} Mounted
 * @property {Route} route
 * @property {AbortController} life
 * @property {() => void} [onParams]
 * @property {(next: URL) => boolean | Promise<boolean>} [guard]
 */
/** @typedef {{ outlet: HTMLElement, routeOf: (name: string) => Route, onShow: () => void }} Setup */

/** @type {Setup | null} */
let setup = null;
/** @type {Mounted | null} */
let mounted = null;
let shownUrl = location.href;

/**
 * The URL of a view. A plain `<a>` with it navigates without loading the page again.
 * @param {string} view
 * @param {Params} [params]
 */
export function href(view, params = {}) {
  const given = Object.entries(params).filter(([, value]) => value !== null && value !== undefined && value !== "");
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return BASE + view + (query && `?${query.replaceAll("%2F", "/")}`);
}

/**
 * @param {string} url
 * @param {{ replace?: boolean }} [options] `replace` adds no entry to the history, as a filter needs it.
 */
export async function navigate(url, { replace = false } = {}) {
  const next = new URL(url, location.href);
  if (next.href === location.href || (mounted?.guard && !(await mounted.guard(next)))) return;
  history[replace ? "replaceState" : "pushState"](null, "", next);
  show();
}

export function viewName() {
  return location.pathname.slice(BASE.length).replace(/\/$/, "") || "cluster";
}

/** @param {Setup} given */
export function startRouter(given) {
  setup = given;
  document.addEventListener("click", followLink);
  window.addEventListener("popstate", async () => {
    if (mounted?.guard && !(await mounted.guard(new URL(location.href)))) history.pushState(null, "", shownUrl);
    else show();
  });
  show();
}

/**
 * Lets the view ask about an unsaved edit.
 * @param {URL} next
 */
export async function mayLeave(next) {
  return mounted?.guard?.(next) ?? true;
}

/** Ends the view with its requests and its unsaved edit. */
export function unmount() {
  mounted?.life.abort();
  mounted = null;
}

/** Mounts the view again, so that it keeps nothing of another user. */
export function remount() {
  unmount();
  show();
}

/** @param {MouseEvent} event */
function followLink(event) {
  const link = event.target instanceof Element ? event.target.closest("a") : null;
  const opensElsewhere = event.metaKey || event.ctrlKey || event.shiftKey || event.altKey;
  if (opensElsewhere || event.defaultPrevented || !link?.getAttribute("href")?.startsWith(BASE)) return;
  event.preventDefault();
  void navigate(link.href);
}

function show() {
  if (!setup) return;
  shownUrl = location.href;
  const route = setup.routeOf(viewName());
  if (mounted?.route === route && mounted.onParams) return mounted.onParams();
  const isFirst = mounted === null;
  mounted?.life.abort();
  mounted = { route, life: new AbortController() };
  const problems = h("div", { class: "problems" });
  const root = h("div", { class: `view view-${route.name}` });
  setup.outlet.replaceChildren(problems, root);
  document.title = `${route.title} · Quorate`;
  setup.onShow();
  if (!isFirst) {
    setup.outlet.focus({ preventScroll: true });
    window.scrollTo(0, 0);
  }
  route.mount(root, pageOf(mounted, problems));
}

/**
 * @param {Mounted} view
 * @param {HTMLElement} problems
 * @returns {Page}
 */
function pageOf(view, problems) {
  /** @type {Map<unknown, unknown>} */
  const errors = new Map();
  const report = (/** @type {unknown} */ source, /** @type {unknown} */ error) => {
    if (error) errors.set(source, error);
    else errors.delete(source);
    const distinct = new Map([...errors.values()].map((it) => [explain(it), isKind(it, "permission_denied")]));
    render(
      problems,
      [...distinct].map(([text, isDenied]) => notice(isDenied ? "warn" : "bad", userText(text, { max: 1200 }))),
    );
  };
  return {
    get params() {
      return new URLSearchParams(location.search);
    },
    signal: view.life.signal,
    live(load, { everyMs, signal } = {}) {
      const life = new AbortController();
      for (const end of [view.life.signal, signal]) {
        if (end?.aborted) life.abort();
        end?.addEventListener("abort", () => life.abort(), { signal: life.signal });
      }
      return live(load, { everyMs, signal: life.signal, report: (error) => report(life, error) });
    },
    onParams: (handler) => void (view.onParams = handler),
    onLeave: (guard) => void (view.guard = guard),
    setTitle(subject) {
      document.title = [plainText(subject, 80), view.route.title, "Quorate"].filter(Boolean).join(" · ");
    },
  };
}
