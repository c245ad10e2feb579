// The load-balancing policy of a `quorate:///` target: the ready connections share the calls by weight.
// The weighted policies of grpc-js need xDS, or load reports from the servers.
//
// Invariant: each endpoint has one child, which keeps its connection when a weight changes.

import { type ChannelOptions, connectivityState as State, experimental } from "@grpc/grpc-js";

export const WEIGHTED = "quorate_weighted";
/** The resolver's attribute with a `Weights`. With this prefix, a change of it opens no new connections. */
export const WEIGHTS = `${experimental.SUBCHANNEL_ARGS_EXCLUDE_KEY_PREFIX}.quorate_weights`;
/** The weight of each endpoint, by its `endpointToString`. */
export type Weights = ReadonlyMap<string, number>;

interface Child {
  readonly leaf: experimental.LeafLoadBalancer;
  readonly weight: number;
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
  readonly #childChannel: experimental.ChannelControlHelper;
  #children = new Map<string, Child>();
  #isUpdating = false;
  #lastError = "";
  /** It outlasts the pickers. Its start is random, so that new channels do not call the same instance first. */
  #turn = Math.floor(Math.random() * 2 ** 32);

  constructor(channel: experimental.ChannelControlHelper) {
    this.#channel = channel;
    this.#childChannel = experimental.createChildChannelControlHelper(channel, {
      updateState: (state, _, error) => {
        this.#lastError = error ?? this.#lastError;
        if (state === State.IDLE) channel.requestReresolution();
        if (!this.#isUpdating) this.#publish();
      },
    });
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
      let leaf = (before.get(key) ?? this.#children.get(key))?.leaf;
      if (!leaf) {
        leaf = new experimental.LeafLoadBalancer(endpoint, this.#childChannel, options, note);
        leaf.startConnecting();
      }
      // Another resolver gives no weights.
      this.#children.set(key, { leaf, weight: weights?.get(key) ?? 1 });
    }
    for (const [key, { leaf }] of before) if (!this.#children.has(key)) leaf.destroy();
    this.#isUpdating = false;
    this.#publish();
    return true;
  }

  #publish(): void {
    const children = [...this.#children.values()];
    const inState = (state: State): Child[] => children.filter(({ leaf }) => leaf.getConnectivityState() === state);
    const ready = inState(State.READY);
    if (ready.length > 0) {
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
    for (const { leaf } of this.#children.values()) leaf.destroy();
    this.#children.clear();
  }

  getTypeName(): string {
    return WEIGHTED;
  }
}

experimental.registerLoadBalancerType(WEIGHTED, WeightedBalancer, WeightedConfig);
