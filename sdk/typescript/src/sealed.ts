// Sealed texts: `sealed:` and a message of age in base64. Only this module needs the package age-encryption.
//
// Invariants:
// - No fault quotes a value or a secret key. Errors of age and of the file system may, so none is passed on.
// - The header of a message is bounded before age reads it, because each recipient costs a key exchange.

import { readFile } from "node:fs/promises";

import type { Decrypter } from "age-encryption" with { "resolution-mode": "import" };

import { messageOf } from "./errors.js";

/** The prefix, and `age-encryption.org/v1` in base64. */
const MARK = "sealed:YWdlLWVuY3J5cHRpb24ub3JnL3Yx";
const PREFIX = "sealed:";
const ALONE = new RegExp(`^\uFEFF?(${MARK}[A-Za-z0-9+/]*={0,2})\\s*$`);
/** A recipient takes two lines, and 1.6 KB if its key is post-quantum. */
const HEADER_LINES_MAX = 128;
const HEADER_BYTES_MAX = 64 << 10;
const DAMAGED = "has a sealed text that is damaged or incomplete; seal the value again";

/** Why a sealed text does not open. The message continues the name of its key. */
export class SealFault extends Error {}

/** JSON may spell the mark with escapes. */
export function hasMark(value: unknown): value is string {
  const unescaped = (_: string, code: string): string => String.fromCharCode(parseInt(code, 16));
  return typeof value === "string" && value.replace(/\\u(00[\da-f]{2})/gi, unescaped).includes(MARK);
}

/** The sealed text, if the value has nothing else but a byte order mark before it, and white space after it. */
export function sealedTextOf(value: string): string | undefined {
  return ALONE.exec(value)?.[1];
}

/** Reads the identities anew, so a replaced file needs no restart. It never rejects. */
export async function unseal(text: string, identityFile: string | undefined): Promise<Uint8Array | SealFault> {
  try {
    const message = messageIn(text);
    return await (await decrypterOf(identityFile)).decrypt(message);
  } catch (error) {
    return error instanceof SealFault ? error : new SealFault(DAMAGED);
  }
}

function messageIn(text: string): Buffer {
  const message = Buffer.from(text.slice(PREFIX.length), "base64");
  // Node's decoder accepts a text without its end.
  if (PREFIX + message.toString("base64") !== text) throw new SealFault(DAMAGED);
  for (const line of message
    .toString("latin1", 0, HEADER_BYTES_MAX)
    .split("\n")
    .slice(0, -1)
    .slice(0, HEADER_LINES_MAX)) {
    if (line.startsWith("-> scrypt "))
      throw new SealFault("is sealed with a passphrase; seal it again for a public key");
    if (line.startsWith("--- ")) return message;
  }
  throw new SealFault("has a sealed text that is damaged, or has too many recipients; seal the value again");
}

async function decrypterOf(identityFile: string | undefined): Promise<Decrypter> {
  const keys = await keysIn(identityFile);
  let decrypter: Decrypter;
  try {
    decrypter = new (await import("age-encryption")).Decrypter();
  } catch (error) {
    throw new SealFault(`is sealed, and needs npm install age-encryption: ${messageOf(error)}`);
  }
  try {
    for (const key of keys) decrypter.addIdentity(key);
  } catch {
    throw new SealFault("is sealed, but the identity file has a line that is no secret key of age");
  }
  // age asks this identity only if none of the file has matched.
  decrypter.addIdentity({
    unwrapFileKey() {
      throw new SealFault(
        "is sealed for other recipients; name one of their identities, or seal it again for this one",
      );
    },
  });
  return decrypter;
}

async function keysIn(file: string | undefined): Promise<string[]> {
  if (file === undefined) {
    throw new SealFault("is sealed; set QUORATE_IDENTITY_FILE, or give its field the type SealedText to keep it so");
  }
  if (/AGE-SECRET-KEY-/i.test(file)) {
    throw new SealFault("is sealed, but QUORATE_IDENTITY_FILE or identityFile has a key instead of the path of a file");
  }
  const content = await readFile(file, "utf8").catch((error: unknown) => {
    const { code = "unknown" } = error as NodeJS.ErrnoException;
    throw new SealFault(`is sealed, but the identity file ${file} cannot be read (${code})`);
  });
  const lines = content.split("\n").map((line) => line.trim());
  const keys = lines.filter((line) => line !== "" && !line.startsWith("#"));
  if (keys.length === 0) throw new SealFault(`is sealed, but the identity file ${file} has no key`);
  return keys;
}
