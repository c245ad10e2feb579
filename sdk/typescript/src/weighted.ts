// The load-balancing policy of a `quorate:///` target: the ready connections share the calls by weight.
// The weighted policies of grpc-js need xDS, or load reports from the servers.
//
// Invariants:
// - Each endpoint has one child, which keeps its connection when a weight changes.
// - Calls wait while one opening connection outweighs all ready ones. Otherwise a canary that is ready first gets all calls.

import { type ChannelOptions, connectivityState as State, experimental } from "@grpc/grpc-js";

import { Timer } from "./time.js";

export const WEIGHTED = "quorate_weighted";
/** The resolver's attribute with a `Weights`. With this prefix, a change of it opens no new connections. */
export const WEIGHTS = `${experimental.SUBCHANNEL_ARGS_EXCLUDE_KEY_PREFIX}.quorate_weights`;
/** The weight of each endpoint, by its `endpointToString`. */
export type Weights = ReadonlyMap<string, number>;

/** The resolver's attribute with a `LogCalls`. */
export const LOG_CALLS = `${experimental.SUBCHANNEL_ARGS_EXCLUDE_KEY_PREFIX}.quorate_log_calls`;
/** Gets the cause when the connection to an endpoint fails, and nothing when it is ready again. */
export type LogCalls = (endpoint: string, cause?: string) => void;

/** Calls wait at most this long for a connection, so that a silent instance does not stop the channel. */
const OPENING_MS = 1000;

interface Child {
  readonly leaf: experimental.LeafLoadBalancer;
  weight: number;
  state: State;
  /** Calls may wait for the connection until this time of `performance.now`. It is 0 from a failure until it is ready. */
  awaitedUntil: number;
}

const gcd = (a: number, b: number): number => (b === 0 ? a : gcd(b, a % b));

class WeightedConfig implements experimental.TypedLoadBalancingConfig {
  static createFromJson(): WeightedConfig {
    return new WeightedConfig();
  }

  getLoadBalancerName(): string {
    return WEIGHTED;
  }

  toJsonObject(): object {
    return { [WEIGHTED]: {} };
  }
}

class WeightedBalancer implements experimental.LoadBalancer {
  readonly #channel: experimental.ChannelControlHelper;
  readonly #endOfWait = new Timer();
  #children = new Map<string, Child>();
  #isUpdating = false;
  #lastError = "";
  /** It outlasts the pickers. Its start is random, so that new channels do not call the same instance first. */
  #turn = Math.floor(Math.random() * 2 ** 32);

  constructor(channel: experimental.ChannelControlHelper) {
    this.#channel = channel;
  }

  updateAddressList(
    endpoints: experimental.StatusOr<experimental.Endpoint[]>,
    _: experimental.TypedLoadBalancingConfig,
    options: ChannelOptions,
    note: string,
  ): boolean {
    if (!endpoints.ok) {
      if (this.#children.size === 0) this.#fail(endpoints.error.details);
      return true;
    }
    const weights = options[WEIGHTS] as Weights | undefined;
    const before = this.#children;
    this.#children = new Map();
    this.#isUpdating = true;
    for (const endpoint of endpoints.value) {
      const key = experimental.endpointToString(endpoint);
      const child = before.get(key) ?? this.#children.get(key) ?? this.#connect(endpoint, options, note);
      // Another resolver gives no weights.
      child.weight = weights?.get(key) ?? 1;
      this.#children.set(key, child);
    }
    for (const [key, { leaf }] of before) if (!this.#children.has(key)) leaf.destroy();
    this.#isUpdating = false;
    this.#publish();
    return true;
  }

  #connect(endpoint: experimental.Endpoint, options: ChannelOptions, note: string): Child {
    const [log, key] = [options[LOG_CALLS] as LogCalls | undefined, experimental.endpointToString(endpoint)];
    const helper = experimental.createChildChannelControlHelper(this.#channel, {
      updateState: (state, _, error) => {
        const hasFailed = child.awaitedUntil === 0;
        if (state === State.TRANSIENT_FAILURE && !hasFailed) log?.(key, error ?? "the connection has failed");
        if (state === State.READY && hasFailed) log?.(key);
        this.#changed(child, state, error);
      },
    });
    const leaf = new experimental.LeafLoadBalancer(endpoint, helper, options, note);
    const child: Child = { leaf, weight: 1, state: State.IDLE, awaitedUntil: performance.now() + OPENING_MS };
    leaf.startConnecting();
    return child;
  }

  #changed(child: Child, state: State, error: string | null): void {
    if (state === State.TRANSIENT_FAILURE) child.awaitedUntil = 0;
    else if (state === State.READY || child.state === State.READY) child.awaitedUntil = performance.now() + OPENING_MS;
    child.state = state;
    this.#lastError = error ?? this.#lastError;
    if (state === State.IDLE) this.#channel.requestReresolution();
    if (!this.#isUpdating) this.#publish();
  }

  #publish(): void {
    const children = [...this.#children.values()];
    const inState = (state: State): Child[] => children.filter((child) => child.state === state);
    const [ready, now] = [inState(State.READY), performance.now()];
    const readyWeight = ready.reduce((sum, { weight }) => sum + weight, 0);
    const awaited = children.find(({ weight, awaitedUntil }) => weight > readyWeight && awaitedUntil > now);
    this.#endOfWait.clear();
    if (awaited) this.#endOfWait.set(awaited.awaitedUntil - now, () => this.#publish());
    if (ready.length > 0 && !awaited) {
      this.#channel.updateState(State.READY, this.#pickerOf(ready), null);
    } else if (inState(State.TRANSIENT_FAILURE).length < children.length) {
      this.#channel.updateState(State.CONNECTING, new experimental.QueuePicker(this), null);
    } else {
      this.#fail(children.length > 0 ? this.#lastError : "the service has no healthy instance that matches");
    }
    // A child does not replace a lost connection by itself.
    for (const { leaf } of inState(State.IDLE)) leaf.exitIdle();
  }

  #fail(details: string): void {
    this.#channel.updateState(State.TRANSIENT_FAILURE, new experimental.UnavailablePicker({ details }), details);
  }

  /**
   * Gives each connection a range of slots, as long as its weight in lowest terms. Each call advances by a stride that
   * is coprime to the number of slots. So a cycle visits each slot once, and equal weights take turns.
   */
  #pickerOf(ready: readonly Child[]): experimental.Picker {
    const unit = ready.reduce((divisor, { weight }) => gcd(divisor, weight), 0);
    let slots = 0;
    const ranges = ready.map(({ leaf, weight }) => ({ picker: leaf.getPicker(), end: (slots += weight / unit) }));
    // A stride near the golden ratio spreads the calls of each connection over the cycle.
    let stride = Math.floor(slots * 0.618);
    while (gcd(stride, slots) !== 1) stride++;
    return {
      pick: (call) => {
        const slot = ((this.#turn++ % slots) * stride) % slots;
        for (const { picker, end } of ranges) if (slot < end) return picker.pick(call);
        throw new Error("the last range ends before the last slot");
      },
    };
  }

  exitIdle(): void {
    // The children never stay idle.
  }

  resetBackoff(): void {
    // Only the connections have a back-off.
  }

  destroy(): void {
    this.#endOfWait.clear();
    for (const { leaf } of this.#children.values()) leaf.destroy();
    this.#children.clear();
  }

  getTypeName(): string {
    return WEIGHTED;
  }
}

experimental.registerLoadBalancerType(WEIGHTED, WeightedBalancer, WeightedConfig);
