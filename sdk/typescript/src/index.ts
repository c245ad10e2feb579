// The public API of the package.

/// <reference lib="esnext.disposable" preserve="true" />

export type { Cache, Tree } from "./cache.js";
export type { CampaignOptions, LockOptions } from "./claim.js";
export { type Client, connect } from "./client.js";
export type { ErrorKind, Happened, Reason, WriteId } from "./errors.js";
export { LockBusyError, LockLostError, QuorateError } from "./errors.js";
export type { Guard, Leadership } from "./guard.js";
export type { Child, CopyOptions, CopyResult, DeleteOptions, DeleteResult, Expect } from "./kv.js";
export type { PutFields, PutOptions, PutResult } from "./kv.js";
export type { Compare, Operation, OperationResult, ReadOptions, Stat, Txn, TxnResult, Written } from "./kv.js";
export type { Lease } from "./lease.js";
export type { Leader, Observer } from "./observer.js";
export type { Health, NewInstance, RegisterOptions, Registration, RegistrationState } from "./registration.js";
export type { Instance, Service, ServiceOptions } from "./service.js";
export type { ConnectOptions } from "./settings.js";
export type { Bytes, CallOptions, KeyValue, WriteOptions } from "./types.js";
export type { Change, Changes, Watch, WatchOptions } from "./watch.js";
