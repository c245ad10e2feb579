// Starts the console: the frame, the heartbeat, the login and the view of the URL.

import { dismissQuestions } from "./lib/dialog.js";
import { h } from "./lib/dom.js";
import { mountFrame } from "./lib/frame.js";
import { startHeartbeat } from "./lib/heartbeat.js";
import { startLogin } from "./lib/login.js";
import { href, remount, startRouter, unmount } from "./lib/router.js";
import { startSession } from "./lib/session.js";
import { state, subscribe } from "./lib/state.js";
import { emptyState, pageHeader } from "./lib/widgets.js";
import * as cluster from "./views/cluster.js";
import * as hosts from "./views/hosts.js";
import * as keys from "./views/keys.js";
import * as leases from "./views/leases.js";
import * as load from "./views/load.js";
import * as locks from "./views/locks.js";
import * as rules from "./views/rules.js";
import * as services from "./views/services.js";
import * as users from "./views/users.js";

/** @type {(import('./lib/router.js').Route & import('./lib/frame.js').Destination)[]} */
const ROUTES = [
  { name: "cluster", title: "Cluster", icon: "cluster", mount: cluster.mount },
  { name: "keys", title: "Keys", icon: "key", mount: keys.mount },
  { name: "rules", title: "Rules", icon: "shield", mount: rules.mount },
  { name: "services", title: "Services", icon: "services", mount: services.mount },
  { name: "hosts", title: "Hosts", icon: "screen", mount: hosts.mount },
  { name: "locks", title: "Locks", icon: "lock", mount: locks.mount },
  { name: "leases", title: "Leases", icon: "clock", mount: leases.mount },
  { name: "load", title: "Load", icon: "load", mount: load.mount },
  { name: "users", title: "Users", icon: "user", mount: users.mount },
];

/** @type {import('./lib/router.js').Route} */
const NOT_FOUND = {
  name: "not-found",
  title: "Not found",
  mount(root) {
    const text = h("a", { href: href("") }, "Go to the cluster");
    root.append(pageHeader("Not found"), emptyState({ icon: "search", title: "The console has no such page", text }));
  },
};

document.getElementById("starting")?.remove();
const frame = mountFrame(ROUTES);
/** Equals the name of no user. */
const UNKNOWN_USER = "\0";
/** The user for whom the view was mounted. `null` before the first view. */
let viewer = /** @type {string | null} */ (null);

startSession(unmount);
startLogin();
subscribe(() => {
  const { auth, link, needsLogin, status } = state;
  // The session has ended before a quorum could name its user, so the next login may be that of another user.
  if (needsLogin && !auth && viewer === "") viewer = UNKNOWN_USER;
  // A view needs to know the user. Without a quorum the member cannot say, and the view shows what it can.
  if (needsLogin || !status || (!auth && link !== "no-quorum")) return;
  const previous = viewer;
  viewer = auth?.caller || auth?.caller_token_id || "";
  if (previous === null) {
    const routeOf = (/** @type {string} */ name) => ROUTES.find((route) => route.name === name) ?? NOT_FOUND;
    startRouter({ outlet: frame.outlet, routeOf, onShow });
  } else if (previous && auth?.enabled && previous !== viewer) {
    remount();
  }
});
startHeartbeat();

function onShow() {
  dismissQuestions();
  frame.draw();
}
