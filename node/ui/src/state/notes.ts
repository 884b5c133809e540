// What the node has said about the last start, for the page of that session.

import { signal } from "@preact/signals";

export interface Started {
  /** Of the session, or of a runner that has none. */
  id: string;
  notes: string[];
}

export const launchNotes = signal<Started>({ id: "", notes: [] });
