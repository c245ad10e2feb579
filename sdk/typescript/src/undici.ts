// `quorate/undici`: HTTP by service name, for undici and `fetch`. Only this module needs the package undici.
//
// Invariants:
// - A request that an instance may have received is repeated only if it is idempotent, and within the retry budget.
// - The caller sees the response of one attempt, or one error.

import "./dispose.js";

import { Agent, Dispatcher, getGlobalDispatcher } from "undici";

import type { Settle } from "./breaker.js";
import { invalid } from "./errors.js";
import { checkOptions } from "./options.js";
import { RequestBody } from "./request-body.js";
import { Service } from "./service.js";

/** Instances are near, and another one can take the request. */
const CONNECT_MS = 1000;
/** A request reaches at most this many instances. Failures to connect do not count. */
const ATTEMPTS_MAX = 4;
const IDEMPOTENT = new Set(["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"]);
const UNAVAILABLE = new Set([502, 503, 504]);
/** These errors of undici would be the same at each instance. */
const OF_THE_CALLER = /^UND_ERR_(INVALID_ARG|NOT_SUPPORTED|REQ_CONTENT_LENGTH_MISMATCH|CLOSED|DESTROYED)$/;

/** The options of {@link ServiceDispatcher}. */
export interface DispatcherOptions {
  /** The settings of the connections to instances, such as `connect: { ca }` or `headersTimeout`. */
  agent?: Agent.Options | undefined;
  /** Takes the requests to all other hosts. The default is the global dispatcher at the time of construction. */
  fallback?: Dispatcher | undefined;
}

/**
 * Sends `http://SERVICE/path` and `https://SERVICE/path` to an instance, and avoids instances that fail.
 *
 * @example
 * setGlobalDispatcher(new ServiceDispatcher([await q.service("orders")]));
 * await fetch("http://orders/list");
 */
export class ServiceDispatcher extends Dispatcher {
  readonly #routes = new Map<string, Dispatcher>();
  readonly #agent: Agent;
  readonly #fallback: Dispatcher;

  constructor(services: readonly Service[], options: DispatcherOptions = {}) {
    super();
    checkOptions("ServiceDispatcher", options, { agent: 0, fallback: 0 });
    const given: unknown = services;
    if (!Array.isArray(given) || !given.every((service) => service instanceof Service)) {
      throw invalid('ServiceDispatcher takes an array of services, such as [await q.service("orders")]');
    }
    // The package accepts any undici beside it, because most programs never load this module.
    const { version } = module.require("undici/package.json") as { version: string };
    if (parseInt(version) < 7) throw invalid(`quorate/undici needs undici 7, but finds ${version}`);
    this.#fallback = options.fallback ?? getGlobalDispatcher();
    this.#agent = new Agent({ connectTimeout: CONNECT_MS, ...options.agent });
    for (const service of services) {
      // `compose` translates the handlers of the older undici inside Node's `fetch`.
      const route = this.#agent.compose((dispatch) => (request, handler) => {
        new Exchange(service, dispatch, request, handler).attempt();
        return true;
      });
      this.#routes.set(service.name, route);
    }
  }

  override dispatch(request: Dispatcher.DispatchOptions, handler: Dispatcher.DispatchHandler): boolean {
    const origin = String(request.origin);
    const route = URL.canParse(origin) ? this.#routes.get(new URL(origin).hostname) : undefined;
    return (route ?? this.#fallback).dispatch(request, handler);
  }

  /** Closes the connections to instances after their requests. The services and the fallback stay open. */
  override close(...callback: unknown[]): Promise<void> {
    return this.#agent.close(...(callback as []));
  }

  /** Like `close`, but aborts the requests. */
  override destroy(...errorAndCallback: unknown[]): Promise<void> {
    return this.#agent.destroy(...(errorAndCallback as []));
  }
}

/** One request over all its attempts. */
class Exchange {
  readonly #service: Service;
  readonly #dispatch: Dispatcher["dispatch"];
  readonly #request: Dispatcher.DispatchOptions;
  readonly #handler: Dispatcher.DispatchHandler;
  readonly #protocol: string;
  readonly #body: RequestBody;
  /** The authorities of all attempts, and of those that could not connect. */
  readonly #tried = new Set<string>();
  readonly #refused = new Set<string>();
  #sent = 0;

  constructor(
    service: Service,
    dispatch: Dispatcher["dispatch"],
    request: Dispatcher.DispatchOptions,
    handler: Dispatcher.DispatchHandler,
  ) {
    const { protocol, host } = new URL(String(request.origin));
    this.#service = service;
    this.#dispatch = dispatch;
    // undici also takes the name for TLS from this header.
    this.#request = { ...request, headers: withHost(request.headers, host) };
    this.#handler = handler;
    this.#protocol = protocol;
    this.#body = new RequestBody(request.body, request.idempotent ?? IDEMPOTENT.has(request.method));
  }

  attempt(lastError?: Error): void {
    // If no other instance takes a repetition, the caller should get the answer of one that is up.
    const choice = this.#service.choose(this.#tried) ?? this.#service.choose(this.#refused);
    if (!choice) return this.#fail(undefined, lastError ?? this.#service.noInstance());
    const [{ authority }, handler] = [choice.instance, this.#handler];
    let phase: "connecting" | "sent" | "answered" | "discarded" | "over" = "connecting";
    const settle: Settle = (outcome, cause) => {
      choice.settle(outcome, cause);
      if (outcome === "succeeded") this.#service.budget.deposit();
    };
    this.#tried.add(authority);
    const body = this.#body.forAttempt(() => phase === "over") as Dispatcher.DispatchOptions["body"];
    const request = { ...this.#request, origin: `${this.#protocol}//${authority}`, body };
    this.#dispatch(request, {
      onRequestStart: (controller, context) => {
        phase = "sent";
        this.#sent++;
        handler.onRequestStart?.(controller, context);
      },
      onRequestUpgrade: (...upgrade) => {
        phase = "answered";
        settle("succeeded");
        handler.onRequestUpgrade?.(...upgrade);
      },
      onResponseStart: (controller, status, ...rest) => {
        if (status >= 200) {
          settle(UNAVAILABLE.has(status) ? "failed" : "succeeded", `it has answered with the status ${status}`);
          phase = UNAVAILABLE.has(status) && this.#mayRepeat() ? "discarded" : "answered";
        }
        if (phase === "discarded") controller.abort(new Error(`${authority} has answered with the status ${status}`));
        else handler.onResponseStart?.(controller, status, ...rest);
      },
      onResponseData: (...data) => handler.onResponseData?.(...data),
      onResponseEnd: (...end) => {
        phase = "over";
        this.#body.close();
        handler.onResponseEnd?.(...end);
      },
      onResponseError: (controller: Dispatcher.DispatchController | undefined, error: NodeJS.ErrnoException) => {
        const reached = phase;
        phase = "over";
        if (reached === "answered" || reached === "over") return this.#fail(controller, error);
        if (reached !== "discarded") {
          if (controller?.aborted || this.#body.hasFailed || OF_THE_CALLER.test(error.code ?? "")) {
            // `AbortSignal.timeout` is the only timeout that `fetch` has.
            settle(error.name === "TimeoutError" ? "failed" : "cancelled", "it has not answered in time");
            return this.#fail(controller, error);
          }
          // The message of an error may quote the URL.
          const code = error.code ?? error.name;
          if (reached === "connecting") settle("refused", `no connection has opened (${code})`);
          else settle("failed", `a request has got no answer (${code})`);
          if (reached === "connecting") this.#refused.add(authority);
          else if (!this.#mayRepeat()) return this.#fail(controller, error);
        }
        queueMicrotask(() => this.attempt(error));
      },
    });
  }

  #mayRepeat(): boolean {
    const hasOther = this.#service.instances.some(({ authority }) => !this.#tried.has(authority));
    return hasOther && this.#body.isReplayable && this.#sent < ATTEMPTS_MAX && this.#service.budget.withdraw();
  }

  /** undici itself passes no controller before a request has started. */
  #fail(controller: Dispatcher.DispatchController | undefined, error: Error): void {
    this.#body.close();
    this.#handler.onResponseError?.(controller as Dispatcher.DispatchController, error);
  }
}

/** Returns names and values in turn, which is one of the three forms that undici accepts. */
function withHost(given: Dispatcher.DispatchOptions["headers"], host: string): string[] {
  const headers: object = given ?? {};
  const pairs = (): unknown[] =>
    Symbol.iterator in headers ? [...(headers as Iterable<unknown>)] : Object.entries(headers);
  const flat = (Array.isArray(headers) ? headers : pairs().flat()) as string[];
  return flat.some((name, index) => index % 2 === 0 && /^host$/i.test(name)) ? flat : [...flat, "host", host];
}
