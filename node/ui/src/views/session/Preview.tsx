// Links to the running application, with the session's changes and without them.

import { key } from "../../api/http";
import type { Session } from "../../api/types";
import { usePreviews } from "../../state/previews";
import { Instance } from "../Previews";

export function Preview({ session }: { session?: Session }) {
  return session?.preview ? (
    <>
      <Links session={session} />
      <Instances session={session.id} />
    </>
  ) : null;
}

function Instances({ session }: { session: string }) {
  const { data, refresh } = usePreviews(session);
  return (
    <>
      {data?.previews.map((preview) => (
        <Instance key={preview.instance_id} preview={preview} refresh={refresh} />
      ))}
    </>
  );
}

function Links({ session }: { session: Session }) {
  // Only `stratavore ui` gives the page a key. It serves previews itself, without a domain.
  const local = `/preview/${session.id}`;
  const { url, base_url } = key() ? { url: local, base_url: `${local}/base` } : session.preview!;
  if (!url) {
    return (
      <p class="note">
        To open the application, run <code>stratavore preview {session.name}</code>. Add <code>--base</code> to see it
        before the change.
      </p>
    );
  }
  // Safari does not tell the version of macOS.
  const isInSafari = navigator.vendor === "Apple Computer, Inc.";
  const isUnderLocalhost = url === local || new URL(url, location.href).hostname.endsWith(".localhost");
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
      {isInSafari &&
        isUnderLocalhost &&
        " Safari before macOS 26 cannot open these links; use Chrome or Firefox there."}
    </p>
  );
}
