// The browser's storage. A browser may forbid it, so no access throws.

/**
 * An item that other pages may change too. It is empty where storage is forbidden.
 * @param {'sessionStorage' | 'localStorage'} area
 * @param {string} name
 */
export function stored(area, name) {
  return {
    get() {
      try {
        return window[area].getItem(name) ?? "";
      } catch {
        return "";
      }
    },
    /**
     * Returns false if the browser refuses.
     * @param {string} value
     */
    set(value) {
      try {
        if (value) window[area].setItem(name, value);
        else window[area].removeItem(name);
        return true;
      } catch {
        return false;
      }
    },
  };
}

const storedTheme = stored("localStorage", "quorate-theme");
let chosenTheme = storedTheme.get();

/** `light`, `dark`, or empty for the choice of the system. Without storage, it lasts as long as the page. */
export const theme = {
  get: () => chosenTheme,
  /** @param {string} next */
  set(next) {
    chosenTheme = next;
    storedTheme.set(next);
  },
};
