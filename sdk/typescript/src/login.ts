// The credentials of a client: an API token, or the session of a user. A session is valid at every member.

import { readFileSync, statSync } from "node:fs";

import { invalid, messageOf } from "./errors.js";
import { Fault } from "./fault.js";
import type { LoginResponse } from "./gen/quorate/v1/auth_pb.js";
import type { LoginSettings } from "./settings.js";

/** A refused password is not sent again for this time, because each check costs the member much CPU time. */
const REFUSAL_KEPT_MS = 1000;
/** A token file is read at most this often, unless a member refuses the token. */
const FILE_KEPT_MS = 1000;

export class Login {
  readonly #settings: LoginSettings;
  #secret: string;
  #readAt = performance.now();
  #session: string | undefined;
  #refusal: { password: string; at: number; fault: Fault } | undefined;

  constructor(settings: LoginSettings) {
    this.#settings = settings;
    const { secret = "", secretFile } = settings;
    this.#secret = secretFile === undefined ? this.#checked(secret) : this.#read(secretFile);
  }

  /** Whether an operator can replace refused credentials while the program runs. */
  get hasFile(): boolean {
    return this.#settings.secretFile !== undefined;
  }

  /** The token for the next request. It is empty without credentials, and missing if the user must log in first. */
  token(): string | undefined {
    if (this.#settings.user !== undefined) return this.#session;
    if (this.hasFile && performance.now() - this.#readAt > FILE_KEPT_MS) this.#readAgain();
    return this.#secret;
  }

  async logIn(send: (request: { name: string; password: string }) => Promise<LoginResponse>): Promise<string> {
    this.#readAgain();
    const [password, refusal] = [this.#secret, this.#refusal];
    if (refusal?.password === password && performance.now() - refusal.at < REFUSAL_KEPT_MS) throw refusal.fault;
    try {
      const { token, earlyToken } = await send({ name: this.#settings.user ?? "", password });
      return (this.#session = token || earlyToken);
    } catch (fault) {
      if (fault instanceof Fault && fault.reason === "UNAUTHENTICATED") {
        this.#refusal = { password, at: performance.now(), fault };
      }
      throw fault;
    }
  }

  /** A member has refused this token. Returns whether the next attempt will have other credentials. */
  refused(token: string): boolean {
    if (this.#settings.user === undefined) {
      this.#readAgain();
      return this.#secret !== token;
    }
    if (this.#session === token) this.#session = undefined;
    return true;
  }

  #readAgain(): void {
    const file = this.#settings.secretFile;
    this.#readAt = performance.now();
    try {
      // A pipe gives its secret only once, and a second read would block.
      if (file !== undefined && statSync(file).isFile()) this.#secret = this.#read(file);
    } catch {
      // The file may be missing or empty while it is replaced. The last secret stays.
    }
  }

  #read(file: string): string {
    const what = this.#settings.user === undefined ? "token" : "password";
    let text;
    try {
      text = readFileSync(file, "utf8");
    } catch (error) {
      throw invalid(`cannot read the ${what} file ${file}: ${messageOf(error)}`, error);
    }
    const secret = this.#checked(text.replace(/^\uFEFF/, "").split(/[\r\n]/)[0] ?? "");
    if (secret === "") throw invalid(`${file} has no ${what} in its first line`);
    return secret;
  }

  #checked(secret: string): string {
    if (this.#settings.user !== undefined) return secret;
    if (/[^!-~]/.test(secret.trim())) throw invalid("the token has characters that no token has; copy it again");
    return secret.trim();
  }
}
