// The public API of the package.

/// <reference lib="esnext.disposable" preserve="true" />

import "./dispose.js";

export type { Cache, Tree } from "./cache.js";
export type { CampaignOptions, LockOptions } from "./claim.js";
export { type Client, connect } from "./client.js";
export type { Config, ConfigChange, InvalidChange } from "./config.js";
export type { ErrorKind, Happened, Reason, WriteId } from "./errors.js";
export { LockBusyError, LockLostError, QuorateError } from "./errors.js";
export type { Guard, Leadership } from "./guard.js";
export type { Health, HealthOptions, HealthResult } from "./health.js";
export type { HealthCheck, NewInstance } from "./instance.js";
export type { EveryOptions, Job, LeadOptions, OnceOptions, SlotWork } from "./jobs.js";
export type { Child, CopyOptions, CopyResult, DeleteOptions, DeleteResult, Expect } from "./kv.js";
export type { PutFields, PutOptions, PutResult } from "./kv.js";
export type { Compare, Operation, OperationResult, ReadOptions, Stat, Txn, TxnResult, Written } from "./kv.js";
export type { Lease } from "./lease.js";
export type { Leader, Observer } from "./observer.js";
export type { Parser } from "./parser.js";
export type { RegisterOptions, Registration, RegistrationState } from "./registration.js";
export { SealedText } from "./sealed-text.js";
export type { Instance, Service, ServiceOptions, ServiceSummary } from "./service.js";
export type { ConnectOptions } from "./settings.js";
export type { Bytes, CallOptions, ClientState, KeyValue, WriteOptions } from "./types.js";
export type { Change, Changes, Watch, WatchOptions } from "./watch.js";
