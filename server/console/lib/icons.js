// Line icons on a grid of 24 by 24. They are decoration: the text beside them carries the meaning.

import { svg } from "./dom.js";

const circle = (/** @type {number} */ x, /** @type {number} */ y, /** @type {number} */ r) =>
  `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;

const PATHS = {
  cluster: `${circle(12, 6, 3)}${circle(5, 18, 3)}${circle(19, 18, 3)}M10.5 8.6l-4 6.8M13.5 8.6l4 6.8M8 18h8`,
  key: `${circle(8, 16, 4.5)}M11.2 12.8 20 4M16.5 7.5l3 3`,
  services: "M4 4h16v6H4zM4 14h16v6H4zM7.5 7h.1M7.5 17h.1",
  lock: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3M12 14.5v2",
  unlock: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 7.7-1.5M12 14.5v2",
  shield: "M12 3.5 19.5 6v6c0 4-3 7-7.5 8.5C7.5 19 4.5 16 4.5 12V6z",
  clock: `${circle(12, 12, 8.5)}M12 7.5V12l3 2`,
  user: `${circle(12, 8, 4)}M4.5 20.5a7.5 6 0 0 1 15 0`,
  load: "M3 12h4l3-7.5 4 15 3-7.5h4",
  folder: "M3.5 5.5h6l2 2.5h9v11h-17z",
  file: "M6 3.5h8l4.5 4.5v12.5H6zM13.5 3.5v5h5",
  search: `${circle(10.5, 10.5, 6.5)}M15.5 15.5 20 20`,
  plus: "M12 5v14M5 12h14",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  edit: "M4 20l1-4.5L16.5 4 20 7.5 8.5 19zM14 6.5l3.5 3.5",
  copy: "M9 9h11v11H9zM15 5.5V4H4v11h1.5",
  download: "M12 4v11M7.5 11l4.5 4.5 4.5-4.5M5 20h14",
  upload: "M12 16V5M7.5 9 12 4.5 16.5 9M5 20h14",
  history: "M4 12a8 8 0 1 0 2.5-5.8L4 8.5M4 4v4.5h4.5M12 8v4l3 2",
  check: "M5 12.5l4.5 4.5L19 7.5",
  close: "M6 6l12 12M18 6 6 18",
  alert: "M12 4 21.5 20h-19zM12 10v4.5M12 17.2v.1",
  info: `${circle(12, 12, 8.5)}M12 11v5M12 8v.1`,
  left: "M14.5 6l-6 6 6 6",
  right: "M9.5 6l6 6-6 6",
  up: "M6 14.5l6-6 6 6",
  down: "M6 9.5l6 6 6-6",
  crown: "M4 8l4.5 4L12 5.5l3.5 6.5L20 8l-1.5 10h-13z",
  pause: "M9 6v12M15 6v12",
  sun: `${circle(12, 12, 4)}M12 3v1.5M12 19.5V21M3 12h1.5M19.5 12H21M5.6 5.6l1.1 1.1M17.3 17.3l1.1 1.1M5.6 18.4l1.1-1.1M17.3 6.7l1.1-1.1`,
  moon: "M20 14.5A8.5 8.5 0 1 1 9.5 4 7 7 0 0 0 20 14.5z",
  screen: "M3.5 5h17v11h-17zM9 20h6M12 16v4",
  logout: "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: PATHS[name] }));
}
