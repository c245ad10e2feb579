// The browser's storage. A browser may forbid it; values then last as long as the page.

/**
 * @param {'sessionStorage' | 'localStorage'} area
 * @param {string} name
 */
function stored(area, name) {
  let value = "";
  try {
    value = window[area].getItem(name) ?? "";
  } catch {
    // The value starts empty.
  }
  return {
    get: () => value,
    /** @param {string} next */
    set(next) {
      value = next;
      try {
        if (next) window[area].setItem(name, next);
        else window[area].removeItem(name);
      } catch {
        // The value stays in memory.
      }
    },
  };
}

/** The session or API token. It is no cookie, so the browser never adds it to a request of another site. */
export const token = stored("sessionStorage", "quorate-token");
/** `light`, `dark`, or empty for the choice of the system. */
export const theme = stored("localStorage", "quorate-theme");
