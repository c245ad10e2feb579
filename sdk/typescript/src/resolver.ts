// `quorate:///orders?tag=v2` as a target of grpc-js. The live instances of the service feed gRPC's `round_robin`.

import { type ChannelOptions, experimental, status as Code } from "@grpc/grpc-js";

import { invalid, messageOf } from "./errors.js";
import type { Instance, Service, ServiceOptions } from "./service.js";

type Follow = (name: string, options: ServiceOptions) => Promise<Service>;

/** The channel option that names the client. With this prefix, channels still share their connections. */
const FOLLOW = `${experimental.SUBCHANNEL_ARGS_EXCLUDE_KEY_PREFIX}.quorate`;

class QuorateResolver implements experimental.Resolver {
  readonly #path: string;
  readonly #listener: experimental.ResolverListener;
  readonly #follow: Follow | undefined;
  /** Exists while the service is loaded or followed. */
  #running: AbortController | undefined;

  constructor(target: experimental.GrpcUri, listener: experimental.ResolverListener, options: ChannelOptions) {
    this.#path = target.path;
    this.#listener = listener;
    this.#follow = options[FOLLOW] as Follow | undefined;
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
    const service = await this.#follow(name, { tags: fields.getAll("tag"), zone: fields.get("zone") ?? "", signal });
    if (signal.aborted) return service.close();
    signal.addEventListener("abort", () => service.close());
    service.onChange((instances) => (signal.aborted ? undefined : this.#update(instances)));
  }

  #update(instances: readonly Instance[]): void {
    const endpoints = instances.map(({ address, port }) => ({ addresses: [{ host: address, port }] }));
    this.#listener(experimental.statusOrFromValue(endpoints), {}, null, "");
    // After an empty list alone, `round_robin` of grpc-js is idle, and lets all calls wait until their deadlines.
    if (instances.length === 0) this.#fail("the service has no healthy instance that matches");
  }

  #fail(why: string): void {
    const details = `cannot resolve quorate:///${this.#path}: ${why}`;
    this.#listener(experimental.statusOrFromError({ code: Code.UNAVAILABLE, details }), {}, null, "");
  }
}

experimental.registerResolver("quorate", QuorateResolver);

export function channelOptions(follow: Follow): Record<string, unknown> {
  return {
    [FOLLOW]: follow,
    "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ round_robin: {} }] }),
    // With `https_proxy` set, grpc-js would send the name of the service to the proxy, and never ask this resolver.
    "grpc.enable_http_proxy": 0,
  };
}
