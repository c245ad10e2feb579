// A line graph over time. Its legend has the newest values, or those below the pointer.

import { h, render, svg } from "../../lib/dom.js";
import { duration } from "../../lib/format.js";
import { GAP_MS, HISTORY_MS } from "./traffic.js";

/** @typedef {{ name: string, values: (number | null)[] }} Series `null` leaves a gap. */
/** @typedef {[x: number, y: number]} Point In percent of the plot, from its top left corner. */

/** The time axis grows with the samples, so that a page that was just opened is not nearly empty. */
const SPANS_MS = [30_000, 60_000, 120_000, HISTORY_MS];

export class Graph {
  element = h("section", { class: "card graph" });
  /** @type {number[]} */
  #times = [];
  /** @type {Series[]} */
  #series = [];
  /** @type {number | null} The position of the pointer, in percent of the plot. */
  #pointer = null;

  /** @param {{ title: string, idle: string, format: (value: number) => string }} options */
  constructor(options) {
    this.options = options;
  }

  /**
   * @param {number[]} times In milliseconds, ascending.
   * @param {Series[]} series Each has a value for each time.
   */
  show(times, series) {
    this.#times = times;
    this.#series = series;
    this.#draw();
  }

  #draw() {
    const { title, idle, format } = this.options;
    const times = this.#times;
    const end = times.at(-1) ?? 0;
    const span = SPANS_MS.findLast((it) => it <= 1.5 * (end - times[0])) ?? SPANS_MS[0];
    const xs = times.map((time) => 100 - (100 * (end - time)) / span);
    const visible = this.#series.flatMap(({ values }) => values.filter((value, at) => value !== null && xs[at] >= 0));
    const top = roundUp(Math.max(0, ...visible.map(Number)));
    const chosen = nearest(xs, this.#pointer ?? 100);
    const lines = this.#series.map(({ values }, at) =>
      svg(
        "g",
        { class: `series-${at}` },
        runs(times, values, (index) => [xs[index], 100 - (100 * Number(values[index])) / top]).map(line),
      ),
    );
    const legend = this.#series.map(({ name, values }, at) => {
      const value = values[chosen] ?? null;
      return h(
        "div",
        { class: `series-${at}` },
        h("dt", null, name),
        h("dd", null, value === null ? "–" : format(value)),
      );
    });
    render(
      this.element,
      h("h2", null, title),
      h("dl", { class: "legend" }, legend),
      h(
        "div",
        { class: "chart", "aria-hidden": "true" },
        h(
          "div",
          { class: "scale" },
          [top, top / 2, 0].map((value) => h("span", null, value ? format(value) : "0")),
        ),
        h(
          "div",
          { class: "plot", onpointermove: (event) => this.#point(event), onpointerleave: () => this.#point(null) },
          svg(
            "svg",
            { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
            svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" }),
            lines,
            this.#pointer !== null && chosen >= 0 && svg("path", { class: "cursor", d: `M${xs[chosen]} 0V100` }),
          ),
          visible.length === 0 && h("span", { class: "idle" }, times.length > 0 ? idle : "Measuring…"),
        ),
        h("div", { class: "times" }, h("span", null, `${duration(span)} ago`), h("span", null, "now")),
      ),
    );
  }

  /** @param {PointerEvent | null} event */
  #point(event) {
    const box = event?.currentTarget instanceof Element ? event.currentTarget.getBoundingClientRect() : null;
    this.#pointer = event && box ? (100 * (event.clientX - box.left)) / box.width : null;
    this.#draw();
  }
}

/**
 * Splits a series at its gaps.
 * @param {number[]} times
 * @param {(number | null)[]} values
 * @param {(index: number) => Point} pointAt
 */
function runs(times, values, pointAt) {
  /** @type {Point[][]} */
  const found = [];
  values.forEach((value, at) => {
    if (value === null) return;
    if (at === 0 || values[at - 1] === null || times[at] - times[at - 1] > GAP_MS) found.push([]);
    found.at(-1)?.push(pointAt(at));
  });
  return found;
}

/** @param {Point[]} points */
function line(points) {
  const path = `M${points.map(([x, y]) => `${x.toFixed(2)} ${y.toFixed(2)}`).join("L")}h0`;
  return [
    svg("path", { class: "area", d: `${path}V100H${points[0][0].toFixed(2)}z` }),
    svg("path", { class: "line", d: path }),
  ];
}

/**
 * The index of the closest number, or -1.
 * @param {number[]} numbers
 * @param {number} wanted
 */
function nearest(numbers, wanted) {
  const distances = numbers.map((number) => Math.abs(number - wanted));
  return distances.indexOf(Math.min(...distances));
}

/**
 * A round top of the scale, whose half is round too.
 * @param {number} highest
 */
function roundUp(highest) {
  const wanted = 1.05 * highest || 2;
  const unit = 10 ** Math.floor(Math.log10(wanted));
  return unit * ([1, 2, 4, 6, 8].find((factor) => factor * unit >= wanted) ?? 10);
}
