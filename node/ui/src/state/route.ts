// Where the person is: `#/sessions/ID/changes?turn=2`.

import { signal } from "@preact/signals";

function read() {
  const [path = "", query] = location.hash.startsWith("#/") ? location.hash.slice(2).split("?") : [];
  return { path: path.split("/").filter(Boolean), query: new URLSearchParams(query) };
}

export const route = signal(read());
/** The last view that was not a session, with its filters. */
export const cameFrom = signal({ path: ["sessions"], query: new URLSearchParams() });

addEventListener("hashchange", () => {
  const { path } = route.value;
  if (path[0] !== "sessions" || !path[1]) cameFrom.value = route.value;
  route.value = read();
});

export function go(hash: string): void {
  location.hash = hash;
}

export const parameter = (name: string) => route.value.query.get(name) ?? "";

/** Filters are in the address, so that they survive Back and a reload, but make no entries in the history. */
export function setParameter(name: string, value: string): void {
  const { path } = route.value;
  const query = new URLSearchParams(route.value.query);
  if (value) query.set(name, value);
  else query.delete(name);
  route.value = { path, query };
  try {
    history.replaceState(null, "", `#/${path.join("/")}${String(query) && "?"}${query}`);
  } catch {
    // Safari allows only so many in ten seconds.
  }
}
