// Makes sealed texts for the tests.

import { Encrypter, identityToRecipient } from "age-encryption";

export function textOfMessage(message: Uint8Array | string): string {
  return `sealed:${Buffer.from(message).toString("base64")}`;
}

export async function seal(plain: string | Uint8Array, identity: string): Promise<string> {
  const encrypter = new Encrypter();
  encrypter.addRecipient(await identityToRecipient(identity));
  return textOfMessage(await encrypter.encrypt(plain));
}
