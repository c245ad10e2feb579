// The Keys view: a tree or a list beside the open key.
//
// The URL has `key` (or `key_base64`), `search`, and `list` for the flat list.

import { bytesParam, compareBytes } from "../lib/bytes.js";
import { h, render } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { navigate } from "../lib/router.js";
import { state, subscribe } from "../lib/state.js";
import { button, card, emptyState, pageHeader, searchBox, segmented } from "../lib/widgets.js";
import { createKey } from "../keys/changes.js";
import { Detail } from "../keys/detail.js";
import { KeyList } from "../keys/list.js";
import { childOf, keyHref, pathOf } from "../keys/paths.js";
import { Tree } from "../keys/tree.js";

/** @typedef {import('../lib/router.js').Page} Page */

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const header = h("div");
  const pane = h("div", { class: "key-pane" });
  const browser = createBrowser(page);
  /** @type {Detail | null} */
  let detail = null;
  const isOpen = (/** @type {Uint8Array | null} */ key) =>
    key !== null && detail !== null && compareBytes(key, detail.key) === 0;

  const create = async () => {
    const key = await createKey(childOf(detail?.directory ?? "/", ""));
    if (key === null) return;
    browser.refresh();
    await navigate(keyHref(key));
  };
  const draw = () => {
    const total =
      state.status && !state.auth?.enabled ? plural(state.status.keys, "key") : "The keys that you may read";
    render(header, pageHeader("Keys", total, button("New key", create, { icon: "plus", kind: "primary" })));
    if (!detail) render(pane, welcome());
  };
  const follow = () => {
    const key = bytesParam(page.params, "key");
    if (!isOpen(key)) {
      detail?.close();
      detail = key && new Detail(key, page, browser.refresh);
      pane.replaceChildren(...(detail ? [detail.element] : []));
    }
    detail?.updateLinks();
    page.setTitle(key ?? "");
    browser.follow();
    draw();
  };

  root.append(header, h("div", { class: "keys-layout" }, browser.element, pane));
  page.onParams(follow);
  page.onLeave((next) => {
    const stays = next.pathname === location.pathname && isOpen(bytesParam(next.searchParams, "key"));
    return stays || (detail?.value.discard() ?? true);
  });
  window.addEventListener("beforeunload", (event) => detail?.value.isUnsaved && event.preventDefault(), {
    signal: page.signal,
  });
  subscribe(draw, page.signal);
  follow();
}

/**
 * The search field, and the tree or the list below it.
 * @param {Page} page
 */
function createBrowser(page) {
  /** @type {import('../lib/live.js').Live | null} */
  let live = null;
  const tree = new Tree(() => live?.reload());
  const list = new KeyList(() => live?.reload());
  const searched = () => page.params.get("search") ?? "";
  const shown = () => (searched() || page.params.has("list") ? list : tree);
  const go = (/** @type {import('../lib/router.js').Params} */ params) =>
    navigate(keyHref(bytesParam(page.params, "key") ?? "", params), { replace: true });
  const search = searchBox({
    label: "Search keys",
    value: searched(),
    signal: page.signal,
    onSearch: (text) => go({ search: text }),
  });
  const modes = h("div");
  let followed = searched();

  const follow = () => {
    const key = bytesParam(page.params, "key");
    const input = search.querySelector("input");
    if (input && searched() !== followed && input !== document.activeElement) input.value = searched();
    followed = searched();
    const choose = (/** @type {string} */ mode) => go(mode === "tree" ? { list: "", search: "" } : { list: 1 });
    render(
      modes,
      segmented(
        "Layout",
        [
          ["tree", "Tree"],
          ["list", "List"],
        ],
        shown() === tree ? "tree" : "list",
        choose,
      ),
    );
    tree.select((key && pathOf(key)) ?? "");
    list.select(searched(), key);
    for (const it of [tree, list]) it.element.hidden = it !== shown();
    if (live) void live.reload();
    else live = page.live((signal) => shown().load(signal));
  };
  const refresh = () => {
    list.forget();
    void live?.reload();
  };
  const element = h(
    "section",
    { class: "card browser", "aria-label": "Browse keys" },
    h("div", { class: "browser-tools" }, search, modes),
    tree.element,
    list.element,
  );
  return { element, follow, refresh };
}

function welcome() {
  if (state.status?.keys === 0) {
    const text = "Keys hold configuration and state. A slash in a key makes a directory.";
    return card(
      {},
      emptyState({ icon: "key", title: "No keys yet", text, command: "quorate put /config/greeting hello" }),
    );
  }
  const text =
    "Choose a key to see its value and its history. Search for a part of a name, or for a prefix such as /config/.";
  return card({}, emptyState({ icon: "key", title: "No key is open", text }));
}
