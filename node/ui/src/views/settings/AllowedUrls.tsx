// The servers to which a person's own model keys may go, as with `stratavore providers allow`.

import { useState } from "preact/hooks";
import { change, Failure } from "../../api/http";
import type { ListSecretsResponse } from "../../api/types";
import { Problem } from "../../parts/small";
import { useAction } from "../../state/query";
import { Field, VERBATIM } from "../start/Field";

const VARIABLE = "STRATAVORE_ALLOWED_MODEL_URLS";

export function AllowedUrls({ secrets, refresh }: { secrets: ListSecretsResponse["secrets"]; refresh(): void }) {
  const stored = secrets.find(({ name, project }) => name === VARIABLE && !project);
  const urls = stored?.plain_value?.split(/\s+/).filter(Boolean) ?? [];
  const [typed, setTyped] = useState("");
  const action = useAction();
  const save = (all: string[]) =>
    change("SetSecret", { name: VARIABLE, value: all.join(" ") || undefined, plain: all.length > 0 }).then(refresh);
  const allow = async () => {
    if (stored && stored.plain_value === undefined)
      throw new Failure(
        `${VARIABLE} is stored as a secret, so it cannot be extended`,
        "remove it under your keys",
        "ABORTED",
      );
    const url = new URL(typed.trim()).href.replace(/\/+$/, "");
    await save([...urls.filter((other) => other !== url), url]);
    setTyped("");
  };
  return (
    <details>
      <summary>Use your own key with a project's gateway</summary>
      <form class="form" onSubmit={(event) => (event.preventDefault(), action.run(allow))}>
        {urls.map((url) => (
          <p key={url} class="chips">
            Your model keys may go to <code>{url}</code>
            <button type="button" class="small" onClick={() => action.run(() => save(urls.filter((it) => it !== url)))}>
              Withdraw
            </button>
          </p>
        ))}
        <Field
          label="Gateway URL"
          hint="Your keys go to a server that somebody else has set up only if you allow it here."
        >
          <input
            type="url"
            required
            class="code"
            {...VERBATIM}
            value={typed}
            onInput={(event) => setTyped(event.currentTarget.value)}
          />
        </Field>
        <Problem failure={action.failure} />
        <div class="buttons">
          <button aria-disabled={action.busy}>Allow</button>
        </div>
      </form>
    </details>
  );
}
