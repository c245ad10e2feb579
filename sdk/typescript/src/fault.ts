// The failure of one attempt at one member. A call turns its last fault into the error that the caller sees.

import { fromBinary } from "@bufbuild/protobuf";
import { BinaryReader } from "@bufbuild/protobuf/wire";
import { AnySchema, anyUnpack } from "@bufbuild/protobuf/wkt";
import { status as Code, type StatusObject } from "@grpc/grpc-js";

import type { ErrorKind, Happened, QuorateError, Reason, WriteId } from "./errors.js";
import { newError } from "./errors.js";
import { type ErrorDetail, ErrorDetail_Kind, ErrorDetailSchema } from "./gen/quorate/v1/common_pb.js";

/** In the order of the numbers of `ErrorDetail.Action` and `ErrorDetail.Happened`. */
const KINDS = [undefined, "retry", "retry_same_id", "fix_request", "reacquire", "give_up"] as const;
const OUTCOMES = ["unknown", "no", "yes"] as const;

/** Refusals of a proxy or of the gRPC layer. They have no details, but the request was not executed. */
const BARE_REFUSALS = new Map<Code, [Reason, ErrorKind]>([
  [Code.INVALID_ARGUMENT, ["INVALID_ARGUMENT", "fix_request"]],
  [Code.OUT_OF_RANGE, ["TOO_LARGE", "fix_request"]],
  [Code.UNAUTHENTICATED, ["UNAUTHENTICATED", "fix_request"]],
  [Code.PERMISSION_DENIED, ["PERMISSION_DENIED", "fix_request"]],
  [Code.UNIMPLEMENTED, ["UNIMPLEMENTED", "give_up"]],
]);

/** After these refusals, the client tries another member. */
const OF_THE_MEMBER = new Set<Reason | undefined>(["NO_QUORUM", "DEADLINE", "SHUTTING_DOWN", "MEMBER_FAILED"]);

type FaultFields = Partial<Omit<Fault, keyof Error>>;

/** Without fields, a fault is an attempt that got no answer. */
export class Fault extends Error {
  kind: ErrorKind = "retry";
  reason: Reason | undefined;
  happened: Happened = "unknown";
  /** Another attempt may succeed. */
  temporary = true;
  /** The endpoint rests, and the next attempt goes to another one. */
  blamesMember = true;
  /** The endpoint cannot work with these settings: it has the wrong certificate, or is too old. */
  unusable = false;
  /** The member has ended a stream with the status OK. */
  endedCleanly = false;
  retryAfterMs = 0;
  compactRevision: bigint | undefined;
  currentModRevision: bigint | undefined;

  constructor(message: string, fields: FaultFields = {}) {
    super(message);
    Object.assign(this, fields);
  }

  static refusal(message: string, reason: Reason, kind: ErrorKind, fields: FaultFields = {}): Fault {
    const blamesMember = OF_THE_MEMBER.has(reason);
    const temporary = blamesMember || reason === "OVERLOADED" || (fields.retryAfterMs ?? 0) > 0;
    return new Fault(message, { reason, kind, happened: "no", blamesMember, temporary, ...fields });
  }

  static unusable(message: string, reason?: Reason): Fault {
    return new Fault(message, { kind: "give_up", reason, happened: "no", unusable: true });
  }

  static ofStatus({ code, details, metadata }: StatusObject, address: string): Fault {
    const detail = detailOf(metadata.get("grpc-status-details-bin")[0]);
    if (detail) {
      const reason = (ErrorDetail_Kind[detail.kind] as Reason | undefined) ?? "INTERNAL";
      return Fault.refusal(details, reason, KINDS[detail.action] ?? "give_up", {
        happened: (OUTCOMES as readonly Happened[])[detail.happened] ?? "unknown",
        retryAfterMs: Number(detail.retryAfterMs),
        compactRevision: reason === "COMPACTED" ? detail.compactRevision : undefined,
        currentModRevision: reason === "PRECONDITION" ? detail.currentModRevision : undefined,
      });
    }
    const bare = BARE_REFUSALS.get(code);
    if (bare) return Fault.refusal(`${address} refuses the request: ${details || Code[code]}`, ...bare);
    if (code === Code.OK) return new Fault(`${address} has ended the stream`, { endedCleanly: true });
    if (code === Code.DEADLINE_EXCEEDED) return Fault.late(address);
    if (code === Code.RESOURCE_EXHAUSTED && details.includes("larger than max")) {
      return Fault.refusal(`the answer is too large: ${details}`, "TOO_LARGE", "give_up", { happened: "unknown" });
    }
    return new Fault(`no answer from ${address}: ${details}`);
  }

  static late(address: string): Fault {
    return new Fault(`${address} did not answer in time`);
  }

  /** `happened` is the outcome of all attempts together. */
  toError(happened: Happened = "no", writeId?: WriteId, message = this.message): QuorateError {
    let kind = this.kind;
    if (happened === "unknown" && (kind === "retry" || kind === "fix_request" || this.unusable)) kind = "retry_same_id";
    if (happened === "no" && kind === "retry_same_id") kind = "retry";
    const { reason, compactRevision, currentModRevision } = this;
    return newError(message, { kind, reason, happened, writeId, compactRevision, currentModRevision });
  }
}

/** The error of an operation whose time is over. */
export function timedOut(afterMs: number, last: Fault | undefined, happened?: Happened, id?: WriteId): QuorateError {
  const fault = last ?? new Fault("no member has answered");
  return fault.toError(happened, id, `no success within ${Math.round(afterMs)} ms: ${fault.message}`);
}

/** Removes the words that grpc-js puts around the cause of a failed connection. */
export function withoutNotes(message: string): string {
  return message.replace(/No connection established\. Last error: (Error: )?|\.? Resolution note:.*/g, "");
}

/** Finds the details in field 3 of a `google.rpc.Status`. */
function detailOf(status: string | Buffer | undefined): ErrorDetail | undefined {
  if (!Buffer.isBuffer(status)) return undefined;
  try {
    for (const reader = new BinaryReader(status); reader.pos < reader.len;) {
      const [field, type] = reader.tag();
      if (field !== 3) {
        reader.skip(type);
        continue;
      }
      const detail = anyUnpack(fromBinary(AnySchema, reader.bytes()), ErrorDetailSchema);
      if (detail && detail.kind !== ErrorDetail_Kind.KIND_UNSPECIFIED) return detail;
    }
  } catch {
    // The status code alone decides then.
  }
  return undefined;
}
