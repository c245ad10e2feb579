// `quorate:///orders?tag=v2` as a target of grpc-js. The live instances of the service feed the policy of weighted.ts.
//
// Invariant: once a channel has had instances, no outage or refusal takes them away, even if it was idle meanwhile.

import { type ChannelOptions, experimental, status as Code } from "@grpc/grpc-js";

import { lineOfCalls } from "./breaker.js";
import type { Cluster } from "./cluster.js";
import { invalid, messageOf, QuorateError } from "./errors.js";
import { withoutNotes } from "./fault.js";
import { type Instance, Service, type ServiceOptions } from "./service.js";
import { onAbort, pause, Timer } from "./time.js";
import { LOG_CALLS, type LogCalls, WEIGHTED, WEIGHTS } from "./weighted.js";

/** With `useLast`, it tries until the signal aborts or the client closes, and calls that if the answer is late. */
type Follow = (name: string, options: ServiceOptions, useLast?: () => void) => Promise<Service>;
/** Logs why the calls of an instance have stopped, or without a cause that they go on. */
type Warn = (instance: string, authority: string, cause: string | undefined) => void;

/** A channel that wakes up waits this long for the current instances, unless the client knows of an outage. */
const FRESH_MS = 500;
/** The pause after a failure to load a service again. */
const RETRY_MS = 500;

/** The channel option that names the client. With this prefix, channels still share their connections. */
const FOLLOW = `${experimental.SUBCHANNEL_ARGS_EXCLUDE_KEY_PREFIX}.quorate`;
/** The channel option with the client's log. */
const WARN = `${FOLLOW}_warn`;

class QuorateResolver implements experimental.Resolver {
  readonly #path: string;
  readonly #listener: experimental.ResolverListener;
  readonly #follow: Follow | undefined;
  readonly #warn: Warn | undefined;
  /** Exists while the service is loaded or followed. */
  #running: AbortController | undefined;
  /** An idle channel follows no service, but keeps this resolver. */
  #last: readonly Instance[] | undefined;

  constructor(target: experimental.GrpcUri, listener: experimental.ResolverListener, options: ChannelOptions) {
    this.#path = target.path;
    this.#listener = listener;
    this.#follow = options[FOLLOW] as Follow | undefined;
    this.#warn = options[WARN] as Warn | undefined;
  }

  static getDefaultAuthority(target: experimental.GrpcUri): string {
    return encodeURIComponent(target.path.replace(/\?.*/, ""));
  }

  updateResolution(): void {
    if (this.#running) return;
    const running = (this.#running = new AbortController());
    this.#run(running.signal).catch((error: unknown) => {
      if (running.signal.aborted) return;
      // The channel asks again after its back-off.
      this.#running = undefined;
      this.#fail(messageOf(error));
    });
  }

  /** An idle channel calls this too, and later asks for a new resolution. */
  destroy(): void {
    this.#running?.abort();
    this.#running = undefined;
  }

  async #run(signal: AbortSignal): Promise<void> {
    if (!this.#follow) throw invalid("the channel has no Quorate client; pass client.channelOptions() as its options");
    const [name = "", ...query] = this.#path.split("?");
    const fields = new URLSearchParams(query.join("?"));
    const unknown = [...fields.keys()].find((field) => field !== "tag" && field !== "zone");
    if (unknown !== undefined) throw invalid(`the target has the field ${unknown}; only tag and zone exist`);
    const last = this.#last;
    const useLast = last && ((): void => (signal.aborted ? undefined : this.#update(last)));
    const options = { tags: fields.getAll("tag"), zone: fields.get("zone") ?? "", signal };
    let service: Service;
    try {
      service = await this.#follow(name, options, useLast);
    } catch (error) {
      // The client is closed. The channel keeps its instances, as one that was not idle does.
      if (useLast) return useLast();
      throw error;
    }
    onAbort(signal, () => service.close());
    service.onChange((instances) => (signal.aborted ? undefined : this.#update(instances)));
  }

  #update(instances: readonly Instance[]): void {
    this.#last = instances;
    const endpoints: experimental.Endpoint[] = [];
    const weights = new Map<string, number>();
    for (const instance of instances) {
      const endpoint = endpointOf(instance);
      const key = experimental.endpointToString(endpoint);
      endpoints.push(endpoint);
      // Instances at one address add their weights.
      weights.set(key, (weights.get(key) ?? 0) + instance.weight);
    }
    const attributes = { [WEIGHTS]: weights, [LOG_CALLS]: this.#logCalls };
    this.#listener(experimental.statusOrFromValue(endpoints), attributes, null, "");
    // A program may choose `round_robin`. After an empty list alone, that lets all calls wait until their deadlines.
    if (instances.length === 0) this.#fail("the service has no healthy instance that matches");
  }

  readonly #logCalls: LogCalls = (key, cause) => {
    const instance = this.#last?.find((each) => experimental.endpointToString(endpointOf(each)) === key);
    const name = this.#path.replace(/\?.*/, "");
    if (instance) this.#warn?.(`${name}/${instance.id}`, instance.authority, cause);
  };

  #fail(why: string): void {
    const details = `cannot resolve quorate:///${this.#path}: ${why}`;
    this.#listener(experimental.statusOrFromError({ code: Code.UNAVAILABLE, details }), {}, null, "");
  }
}

experimental.registerResolver("quorate", QuorateResolver);

function endpointOf({ address, port }: Instance): experimental.Endpoint {
  return { addresses: [{ host: address, port }] };
}

async function loadAgain(cluster: Cluster, name: string, options: ServiceOptions): Promise<Service> {
  const refusals = cluster.refusals(`the service ${name} is stale`);
  for (;;) {
    try {
      return await Service.load(cluster, name, options);
    } catch (error) {
      if (options.signal?.aborted || cluster.closing.aborted) throw error;
      if (error instanceof QuorateError) refusals.report(error);
      await pause(RETRY_MS, options.signal, cluster.closing);
    }
  }
}

/** The cause of a failed connection may quote an error of the program, such as one of `checkServerIdentity`. */
function shownCause(cluster: Cluster, cause: string): string {
  if (!cluster.sealing.hasOpened) return withoutNotes(cause);
  return /\bconnect E[A-Z]+\b/.exec(cause)?.[0] ?? "the connection has failed";
}

export function channelOptions(cluster: Cluster): Record<string, unknown> {
  const follow: Follow = (name, options, useLast) => {
    if (!useLast) return Service.load(cluster, name, options);
    const fallback = new Timer();
    fallback.set(cluster.reachability.state === "interrupted" ? 0 : FRESH_MS, useLast);
    return loadAgain(cluster, name, options).finally(() => fallback.clear());
  };
  const warn: Warn = (instance, authority, cause) => {
    cluster.warn(lineOfCalls(instance, authority, cause && shownCause(cluster, cause)));
  };
  return {
    [FOLLOW]: follow,
    [WARN]: warn,
    "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ [WEIGHTED]: {} }] }),
    // With `https_proxy` set, grpc-js would send the name of the service to the proxy, and never ask this resolver.
    "grpc.enable_http_proxy": 0,
  };
}
