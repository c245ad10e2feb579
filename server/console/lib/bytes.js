// Keys, names and values are bytes. The API sends them as text if they are UTF-8, and otherwise in `NAME_base64`.

/** The member also refuses a longer bound of a range. */
const KEY_BYTES_MAX = 16384;

const encoder = new TextEncoder();
// A byte order mark is a part of the value, so the decoder must keep it.
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @param {string | Uint8Array} data */
export function toBytes(data) {
  return typeof data === "string" ? encoder.encode(data) : data;
}

/**
 * Returns `null` for bytes that are not UTF-8.
 * @param {Uint8Array} bytes
 */
export function toText(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

/**
 * Reads a field of bytes from an answer: `bytesOf(kv, 'key')`.
 * @param {Record<string, any>} message
 * @param {string} name
 * @returns {Uint8Array}
 */
export function bytesOf(message, name) {
  const base64 = message[`${name}_base64`];
  return typeof base64 === "string" ? fromBase64(base64) : toBytes(message[name] ?? "");
}

/**
 * Writes a field of bytes for a request or a URL: `{ ...field('key', bytes) }`.
 * @param {string} name
 * @param {string | Uint8Array} data
 * @returns {Record<string, string>}
 */
export function field(name, data) {
  const text = typeof data === "string" ? data : toText(data);
  return text === null ? { [`${name}_base64`]: toBase64(toBytes(data)) } : { [name]: text };
}

/**
 * Reads what `field` has put into a URL. Returns `null` if it is missing or damaged.
 * @param {URLSearchParams} params
 * @param {string} name
 */
export function bytesParam(params, name) {
  try {
    const bytes = bytesOf(Object.fromEntries(params), name);
    return bytes.length > 0 ? bytes : null;
  } catch {
    return null;
  }
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  let binary = "";
  // A call takes a limited number of arguments.
  for (let at = 0; at < bytes.length; at += 8192) binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(binary);
}

/** @param {string} base64 */
export function fromBase64(base64) {
  const binary = atob(base64);
  return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
}

/** @param {number} byte */
export function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}

/**
 * Compares in the order of the store. JavaScript's order of strings differs from it.
 * @param {Uint8Array} a
 * @param {Uint8Array} b
 */
export function compareBytes(a, b) {
  const at = a.findIndex((byte, index) => byte !== b[index]);
  return at < 0 ? a.length - b.length : (a[at] ?? 0) - (b[at] ?? -1);
}

/**
 * The first key after `key`.
 * @param {Uint8Array} key
 */
export function successor(key) {
  return key.length === KEY_BYTES_MAX ? prefixEnd(key) : Uint8Array.of(...key, 0);
}

/**
 * The first key after all keys with this prefix. Empty means no end.
 * @param {Uint8Array} prefix
 */
export function prefixEnd(prefix) {
  let length = prefix.length;
  while (length > 0 && prefix[length - 1] === 0xff) length -= 1;
  return prefix.slice(0, length).map((byte, at) => (at === length - 1 ? byte + 1 : byte));
}
