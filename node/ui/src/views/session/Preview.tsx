// Links to the running application, with the session's changes and without them.

import { key } from "../../api/http";
import type { Session } from "../../api/types";

export function Preview({ session }: { session?: Session }) {
  if (!session?.preview) return null;
  // Only `stratavore ui` gives the page a key. It serves previews itself, without a domain.
  const local = `/preview/${session.id}`;
  const { url, base_url } = key() ? { url: local, base_url: `${local}/base` } : session.preview;
  if (!url) {
    return (
      <p class="note">
        To open the application, run <code>stratavore preview {session.name}</code>. Add <code>--base</code> to see it
        before the change.
      </p>
    );
  }
  return (
    <p class="note">
      <a href={url} target="_blank" rel="noopener">
        Open the preview
      </a>
      , or see the application{" "}
      <a href={base_url} target="_blank" rel="noopener">
        before the change
      </a>
      .
    </p>
  );
}
