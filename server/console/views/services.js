// The list of services, beside the instances of the chosen one.

import { read } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { Pager } from "../lib/pager.js";
import { href } from "../lib/router.js";
import { userText } from "../lib/text.js";
import { card, emptyState, loading, pageHeader, searchBox } from "../lib/widgets.js";
import { showInstances } from "./services/instances.js";
import { rightsHint } from "./shared.js";

/** @typedef {{ name: string, instances: number, healthy: number }} Service */

const PAGE_SIZE = 50;
/** The API cannot search, so the filter looks at this many names. */
const FILTER_PAGE_SIZE = 10_000;

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const [list, detail, placeholder] = [h("div"), h("div", { class: "stack" }), h("div", null, loading())];
  /** @type {Pager<string>} */
  const pager = new Pager(PAGE_SIZE, () => updates.reload());
  let filter = "";
  const onSearch = (/** @type {string} */ text) => {
    filter = text.trim().toLowerCase();
    pager.reset();
    void updates.reload();
  };
  const sidebar = h(
    "div",
    { class: "card service-list" },
    searchBox({ label: "Filter services", signal: page.signal, onSearch }),
    list,
  );
  const split = h("div", { class: "service-split", hidden: true }, sidebar, detail);
  root.append(pageHeader("Services", "Registered instances and their health"), placeholder, split);

  /** @type {{ services: Service[], next_cursor: string } | null} */
  let answer = null;
  let chosen = "";
  let life = new AbortController();
  const draw = (isNewUrl = false) => {
    if (!answer) return;
    const name = page.params.get("name") || chosen || answer.services[0]?.name || "";
    if (name !== chosen || (name && isNewUrl)) {
      chosen = name;
      life.abort();
      life = new AbortController();
      showInstances(detail, page, {
        name,
        signal: life.signal,
        total: () => answer?.services.find((it) => it.name === name)?.instances,
      });
    }
    split.hidden = !chosen;
    placeholder.hidden = Boolean(chosen);
    render(placeholder, !chosen && card({}, noServices()));
    const matching = answer.services.filter((service) => service.name.includes(filter));
    render(
      list,
      h(
        "nav",
        { "aria-label": "Services" },
        matching.slice(0, PAGE_SIZE).map((service) => entry(service, chosen)),
      ),
      matching.length === 0 && h("p", { class: "detail" }, "No service matches."),
      matching.length > PAGE_SIZE && h("p", { class: "detail" }, `${count(matching.length - PAGE_SIZE)} more match.`),
      !filter && pager.controls({ shown: matching.length, next: answer.next_cursor || null }),
    );
  };
  // A new URL may have another filter for the same service.
  page.onParams(() => draw(true));
  const updates = page.live(async (signal) => {
    answer = await read(
      "discovery/services",
      { page_size: filter ? FILTER_PAGE_SIZE : PAGE_SIZE, cursor: pager.after },
      { signal },
    );
    draw();
  });
}

/**
 * @param {Service} service
 * @param {string} chosen
 */
function entry({ name, instances, healthy }, chosen) {
  const tone = healthy === 0 ? "bad" : healthy < instances ? "warn" : "ok";
  return h(
    "a",
    { key: name, href: href("services", { name }), "aria-current": name === chosen && "true" },
    h("span", { class: `dot ${tone}` }),
    h(
      "span",
      null,
      h("strong", null, userText(name)),
      " ",
      h("span", { class: "detail" }, `${count(healthy)} of ${count(instances)} healthy`),
    ),
  );
}

function noServices() {
  return emptyState({
    icon: "services",
    title: "No services",
    text: ["A service appears with its first instance.", rightsHint("services")],
    command: "quorate service register orders orders-1 --address 10.0.0.7 --port 8080",
  });
}
