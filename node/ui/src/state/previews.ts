// The previews that the person can see.

import { isDeveloper } from "./me";
import { useQuery } from "./query";

const POLL_MS = 5000;

/** Those of one session, or of all. */
export const usePreviews = (session?: string) =>
  useQuery("ListPreviews", isDeveloper() ? { session } : undefined, { every: POLL_MS });
