// The stream `Config.Read` of one configuration: it reports the verdicts, and receives candidates.
//
// Invariants:
// - No failure of the stream reaches the program or another call.
// - The owner has a candidate only until `validMs` of the last response have passed, with or without a stream.
// - At most one report waits for the transport. Later changes become one further report.

import { basename, isAbsolute } from "node:path";

import { cutText, randomId } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import type { Connection } from "./connection.js";
import type * as wire from "./gen/quorate/v1/config_pb.js";
import { Config as ConfigService } from "./gen/quorate/v1/config_pb.js";
import type { Event } from "./gen/quorate/v1/watch_pb.js";
import { MemberStream } from "./member-stream.js";
import { READER_DEFAULT, READER_MAX_BYTES } from "./settings.js";
import { deferred, ignore, Timer, within } from "./time.js";

/** A closing reader waits at most this long for the member to end the stream. */
const LEAVE_MS = 1000;
/** A member keeps only this many bytes of a fault. */
const FAULT_MAX_BYTES = 256;

export interface Candidate {
  readonly id: bigint;
  readonly changes: readonly Event[];
}

export type Verdicts = Pick<
  wire.ReadRequest,
  "revision" | "refusedRevision" | "fault" | "candidateId" | "candidateFault"
>;

type Identity = Pick<wire.ReadRequest, "path" | "name" | "session" | "program" | "executable" | "hasDefaultName">;

export interface ReaderOwner {
  /** The connection of the configuration's watch, while that is open. */
  connection(): Connection | undefined;
  verdicts(): Verdicts;
  /** Judges a new candidate, or drops the present one. */
  offered(candidate: Candidate | undefined): void;
}

export class Reader {
  readonly #cluster: Cluster;
  readonly #owner: ReaderOwner;
  readonly #identity: Identity;
  readonly #stream: MemberStream<typeof wire.ReadRequestSchema, typeof wire.ReadResponseSchema>;
  readonly #expiry = new Timer();
  readonly #left = deferred();
  /** The candidate of the last response. It outlasts its expiry, because a late prolongation has no changes. */
  #last: Candidate | undefined;
  #held: Candidate | undefined;
  /** It grows with each response that has a candidate, so a rollout notices a blocked event loop. */
  #pulse = 1n;
  #isSending = false;
  #hasNews = false;
  #isClosed = false;

  constructor(cluster: Cluster, path: string, name: string, owner: ReaderOwner) {
    this.#cluster = cluster;
    this.#owner = owner;
    this.#identity = {
      path,
      name,
      session: randomId(),
      program: cluster.program,
      executable: scriptOf(process),
      hasDefaultName: name === READER_DEFAULT,
    };
    this.#stream = new MemberStream(cluster, ConfigService.method.read, {
      follows: () => owner.connection(),
      opened: () => {
        this.#isSending = false;
        this.#stream.expectAnswer();
        this.report();
      },
      received: (message) => this.#received(message),
      broke: () => {
        if (!this.#isClosed) return;
        this.#stream.close();
        this.#left.resolve();
      },
    });
  }

  /** Sends the owner's verdicts. */
  report(): void {
    this.#hasNews = true;
    if (this.#isSending || this.#isClosed) return;
    [this.#isSending, this.#hasNews] = [true, false];
    this.#stream.send(this.#request(), () => {
      this.#isSending = false;
      if (this.#hasNews) this.report();
    });
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#expiry.clear();
    if (!this.#held || !this.#stream.isOpen) return this.#stream.close();
    // Without this message, the rollout takes the end of the stream for a crash.
    this.#stream.send({ ...this.#request(), leaving: true });
    const left = within(this.#left.promise, [], LEAVE_MS).catch(ignore);
    void this.#cluster.track(left.then(() => this.#stream.close()));
  }

  #request(): Verdicts & Identity & { pulse: bigint } {
    const verdicts = this.#owner.verdicts();
    const fault = cutText(verdicts.fault, FAULT_MAX_BYTES);
    const candidateFault = cutText(verdicts.candidateFault, FAULT_MAX_BYTES);
    return { ...this.#identity, ...verdicts, fault, candidateFault, pulse: this.#pulse };
  }

  #received({ candidateId: id, changes, validMs }: wire.ReadResponse): void {
    this.#stream.served();
    if (this.#isClosed) return;
    if (id !== this.#last?.id) this.#last = id === 0n ? undefined : { id, changes };
    if (this.#last) this.#expiry.set(Number(validMs), () => this.#hold(undefined));
    else this.#expiry.clear();
    if (this.#last) this.#pulse += 1n;
    if (this.#last !== this.#held) this.#hold(this.#last);
    else if (this.#last) this.report();
  }

  #hold(candidate: Candidate | undefined): void {
    this.#held = candidate;
    this.#owner.offered(candidate);
    this.report();
  }
}

/** Empty without a script. `argv[1]` is then an argument of the program, which may be a secret. */
export function scriptOf({ argv, execArgv }: Pick<NodeJS.Process, "argv" | "execArgv">): string {
  const script = argv[1] ?? "";
  const isInline = execArgv.some((flag) => /^(-e|-pe?|--eval|--print)(=|$)/.test(flag));
  return isInline || !isAbsolute(script) ? "" : cutText(basename(script), READER_MAX_BYTES);
}
