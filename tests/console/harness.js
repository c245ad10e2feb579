// Everything that a test file needs.

export { assertAccessible, assertFits, FOREIGN_NAME, interceptOnce, logIn, visit } from "./harness/browser.js";
export { Cluster, freePorts, HOST, PASSWORD, startCluster } from "./harness/cluster.js";
export { eventually } from "./harness/wait.js";
