// Where the member is. A proxy may put it below a path, so no address is fixed.

/** The path of the console, such as `/ui/` or `/quorate/ui/`. */
export const BASE = new URL("..", import.meta.url).pathname;
/** The path of the API, beside the console. */
export const API = new URL("../../v1/", import.meta.url).pathname;
