// TLS for the connections of a client. Each new connection reads the certificate files again.

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { isIP, type Socket } from "node:net";
import { checkServerIdentity, connect, createSecureContext, type SecureContext, type TLSSocket } from "node:tls";

import { invalid, messageOf } from "./errors.js";
import type { TlsSettings } from "./settings.js";

/** Codes of errors, with the cause and the next step. The first match counts. */
const ADVICE: [RegExp, string][] = [
  [/WRONG_VERSION|PACKET_LENGTH/, "the member speaks plain text; connect without TLS, or turn on TLS there"],
  [/CERTIFICATE_REQUIRED/, "the member requires a client certificate; set QUORATE_CERT or QUORATE_TLS_DIR"],
  [
    /ALERT.*(CERTIFICATE|UNKNOWN_CA|DECRYPT|DENIED)/,
    "the member refuses the client certificate; check its CA and dates",
  ],
  [/ALTNAME/, "the certificate of the member has another name; use that name, or set QUORATE_SERVER_NAME"],
  [/CERT_HAS_EXPIRED/, "the certificate of the member has expired; renew it"],
  [/CERT_NOT_YET_VALID/, "the certificate of the member is not valid yet; compare the clocks of both machines"],
  [/UNABLE_TO_GET_ISSUER_CERT$/, "the CA file has only an intermediate certificate; add its root, or update Node"],
  [/UNABLE_TO_|SELF_SIGNED|SIGNATURE/, "the certificate of the member is from another CA; set QUORATE_CA to that CA"],
  [/^ERR_(SSL|TLS)_|CERT|^INVALID_(CA|PURPOSE)/, "the handshake failed"],
];

export class Tls {
  readonly #settings: TlsSettings;
  #context: SecureContext;

  constructor(settings: TlsSettings) {
    this.#settings = settings;
    this.#context = this.#load();
  }

  secure(socket: Socket, host: string): TLSSocket {
    try {
      this.#context = this.#load();
    } catch {
      // While the files are replaced, the certificate may not match the key. The last good pair stays.
    }
    const name = this.#settings.serverName ?? host;
    return connect({
      socket,
      secureContext: this.#context,
      ALPNProtocols: ["h2"],
      // The server name of a handshake must not be an IP address.
      servername: isIP(name) ? "" : name,
      checkServerIdentity: (_, certificate) => checkServerIdentity(name, certificate),
    });
  }

  #load(): SecureContext {
    const { ca, cert, key } = this.#settings;
    const files = { ca: read("CA certificate", ca), cert: read("client certificate", cert), key: read("key", key) };
    if (/BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED/.test(files.key ?? "")) {
      throw invalid(`the key ${String(key)} is encrypted; store it without a passphrase`);
    }
    try {
      // Node silently ignores a CA file without certificates.
      if (files.ca) new X509Certificate(files.ca);
    } catch (error) {
      throw invalid(`${String(ca)} has no CA certificate in the PEM format`, error);
    }
    try {
      // Members trust each certificate of the CA file, also that of an intermediate CA.
      return createSecureContext({ ...files, allowPartialTrustChain: ca !== undefined });
    } catch (error) {
      throw invalid(
        `cannot use the certificate ${String(cert)} with the key ${String(key)}: ${messageOf(error)}`,
        error,
      );
    }
  }
}

/** Explains an error of TLS. Returns nothing for other errors of a socket. */
export function tlsAdvice(error: NodeJS.ErrnoException & { reason?: string }): string | undefined {
  const advice = ADVICE.find(([codes]) => codes.test(error.code ?? ""))?.[1];
  return advice && `${advice} (${(error.reason ?? error.message).trim()})`;
}

function read(what: string, file: string | undefined): string | undefined {
  try {
    // Joined files have markers behind a BOM or behind each other. OpenSSL finds them only at the start of a line.
    return file && readFileSync(file, "utf8").replaceAll("\uFEFF", "").replaceAll("-----BEGIN", "\n-----BEGIN");
  } catch (error) {
    throw invalid(`cannot read the ${what} ${String(file)}: ${messageOf(error)}`, error);
  }
}
