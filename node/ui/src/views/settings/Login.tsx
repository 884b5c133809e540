// Where a person confirms the machine on which they have run `stratavore login`.

import { useEffect, useState } from "preact/hooks";
import { Failure, request, sleep } from "../../api/http";
import { Empty, Heading, Problem } from "../../parts/small";
import { me } from "../../state/me";
import { useAction } from "../../state/query";
import { parameter } from "../../state/route";
import { Field, VERBATIM } from "../start/Field";
import { RecentSignIn } from "./RecentSignIn";

/** A command line asks once a second. */
const SEARCH_MS = 12_000;

interface Pending {
  code: string;
  name: string | null;
  decision: "Confirmed" | "Refused" | null;
}

const decide = (code: string, confirms?: boolean) => request<Pending>("sign-on/decision", { code, confirms });

async function find(code: string): Promise<Pending> {
  await decide(code);
  for (const end = Date.now() + SEARCH_MS; Date.now() < end; await sleep(500)) {
    const pending = await decide(code);
    if (pending.name !== null) return pending;
  }
  throw new Failure(
    "no command line waits with this code",
    "compare it with your terminal, or run `stratavore login` again",
    "NOT_FOUND",
  );
}

export function Login() {
  return (
    <div class="view reading">
      <Heading title="Log in a command line" />
      {me.value?.recent_until_unix_ms ? (
        <RecentSignIn key={parameter("code")}>
          <Steps />
        </RecentSignIn>
      ) : (
        <p class="note waiting">
          This browser has not come in by single sign-on. Sign out, and open the address that the command has printed.
        </p>
      )}
    </div>
  );
}

function Steps() {
  const [code, setCode] = useState(parameter("code"));
  const [pending, setPending] = useState<Pending>();
  const action = useAction();
  const search = () => action.run(() => find(code).then(setPending));
  const answer = (confirms: boolean) => action.run(() => decide(pending!.code, confirms).then(setPending));
  useEffect(() => void (code && search()), []);
  if (pending?.decision === "Refused") return <Empty icon="cross" title={`${pending.name} stays out`} />;
  if (pending?.decision)
    return (
      <Empty icon="check" title={`${pending.name} is confirmed`}>
        <p>
          Go back to your terminal. You can remove it under <a href="#/settings">Settings</a>.
        </p>
      </Empty>
    );
  if (pending)
    return (
      <div class="card padded form">
        <p>
          A machine that calls itself <strong>{pending.name}</strong> wants to act as <strong>{me.value?.name}</strong>,
          with your roles and keys. Its code is <code class="unbroken">{pending.code}</code>.
        </p>
        <p class="note waiting">
          Confirm only if your own terminal shows this code. Refuse if somebody has sent you the code or the link.
        </p>
        <Problem failure={action.failure} />
        <div class="buttons">
          <button onClick={() => answer(false)}>Refuse</button>
          <button class="primary" onClick={() => answer(true)}>
            Confirm
          </button>
        </div>
      </div>
    );
  return (
    <form class="card padded form" onSubmit={(event) => (event.preventDefault(), search())}>
      <Field label="Code" hint={`It is shown by: stratavore login ${location.origin}`}>
        <input
          class="code"
          required
          placeholder="XXXX-XXXX-XXXX"
          {...VERBATIM}
          value={code}
          onInput={(event) => setCode(event.currentTarget.value)}
        />
      </Field>
      <Problem failure={action.failure} />
      <div class="buttons">
        <button class="primary" aria-disabled={action.busy}>
          {action.busy ? "Looking for it…" : "Continue"}
        </button>
      </div>
    </form>
  );
}
