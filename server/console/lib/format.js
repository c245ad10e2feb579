// Numbers, sizes and times for people.

/**
 * `12 345`, with a narrow space that reads the same in every language.
 * @param {number} number
 */
export function count(number) {
  return Math.round(number).toLocaleString("en-US").replaceAll(",", "\u202f");
}

/**
 * `1 key`, `2 keys`.
 * @param {number} number
 * @param {string} one
 */
export function plural(number, one, many = `${one}s`) {
  return `${count(number)} ${number === 1 ? one : many}`;
}

/**
 * `512 B`, `1.5 MiB`.
 * @param {number} bytes
 */
export function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), 5);
  const amount = bytes / 1024 ** power;
  return `${amount.toFixed(power > 0 && amount < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/**
 * `0.4 ms`, `12 s`, `3 min 20 s`, `2 d 4 h`.
 * @param {number} ms
 */
export function duration(ms) {
  if (ms < 1000) return `${ms < 10 ? Number(Math.max(ms, 0).toFixed(1)) : Math.floor(ms)} ms`;
  const seconds = Math.floor(ms / 1000);
  const amounts = [
    Math.floor(seconds / 86400),
    Math.floor(seconds / 3600) % 24,
    Math.floor(seconds / 60) % 60,
    seconds % 60,
  ];
  const first = amounts.findIndex((amount) => amount > 0);
  const parts = amounts.map((amount, at) => amount > 0 && `${amount} ${["d", "h", "min", "s"][at]}`);
  return parts
    .slice(first, first + 2)
    .filter(Boolean)
    .join(" ");
}

/**
 * `just now`, `3 min ago`.
 * @param {number} ageMs
 */
export function ago(ageMs) {
  return ageMs < 2000 ? "just now" : `${duration(ageMs).split(" ", 2).join(" ")} ago`;
}

/**
 * `2026-01-31 14:05:09`, in the time zone of the browser.
 * @param {number} unixMs
 */
export function dateTime(unixMs) {
  return new Date(unixMs).toLocaleString("sv-SE");
}
