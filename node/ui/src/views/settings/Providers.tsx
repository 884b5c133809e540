// The model providers of a person, or of a project.

import { useState } from "preact/hooks";
import { change } from "../../api/http";
import type { SetProviderResponse } from "../../api/types";
import { Problem, Table } from "../../parts/small";
import { useAction, useQuery } from "../../state/query";
import { Field, Options, Tick, VERBATIM } from "../start/Field";
import { AllowedUrls } from "./AllowedUrls";
import { Remove } from "./Remove";

const APIS: Record<string, string> = {
  anthropic: "Anthropic",
  openai: "OpenAI",
  gemini: "Gemini",
  bedrock: "Amazon Bedrock",
};
/** Longer than a node waits for the test request. */
const TEST_TIMEOUT_MS = 40_000;

export function Providers({ project: owner = "" }: { project?: string }) {
  const query = useQuery("ListSecrets", { project: owner });
  const [isOpen, setOpen] = useState(false);
  const [stored, setStored] = useState<SetProviderResponse>();
  const providers = query.data?.providers ?? [];
  const onStored = (response: SetProviderResponse) => {
    setStored(response);
    setOpen(false);
    query.refresh();
  };
  return (
    <section aria-label="Model providers">
      <h2>Model providers</h2>
      <p class="quiet">
        Use a gateway or your own model server, with a key that goes only to its URL.{" "}
        {owner ? "A person's own" : "Yours"} wins over a project's.
      </p>
      {providers.length > 0 && (
        <Table
          label={owner ? "Its providers" : "Your providers"}
          columns={["API", "URL", "Model", "Action"]}
          rows={providers.map(({ api, project, url, model }) => [
            APIS[api] ?? api,
            <code>{url}</code>,
            model ?? "",
            project !== owner ? (
              `Set by project ${project}`
            ) : (
              <Remove
                key={api}
                what={url}
                effect={
                  owner
                    ? "From their next start on, its sessions use its other keys, or those of their person."
                    : "From their next start on, your sessions use the project's provider or your other keys."
                }
                remove={() =>
                  change("RemoveProvider", { project, api }).then(() => (setStored(undefined), query.refresh()))
                }
              />
            ),
          ])}
        />
      )}
      {stored && (
        <div role="status">
          <p>
            {stored.tested_on
              ? `${stored.url} answered a test request from host ${stored.tested_on}.`
              : `${stored.url} was stored without a test.`}
          </p>
          {stored.warnings.map((warning) => (
            <p class="note">Warning: {warning}.</p>
          ))}
          {stored.is_unpriced && (
            <p class="note">
              {stored.estimated_from
                ? `The model has no price yet, so its cost is estimated from ${stored.estimated_from}.`
                : "The model has no price. Budgets are charged the highest prices until an admin adds it."}
            </p>
          )}
        </div>
      )}
      {isOpen ? (
        <ProviderForm project={owner} onStored={onStored} onCancel={() => setOpen(false)} />
      ) : (
        <button onClick={() => (setStored(undefined), setOpen(true))}>Set up a provider</button>
      )}
      {query.data && !owner && <AllowedUrls secrets={query.data.secrets} refresh={query.refresh} />}
    </section>
  );
}

interface FormProps {
  project: string;
  onStored(response: SetProviderResponse): void;
  onCancel(): void;
}

function ProviderForm({ project, onStored, onCancel }: FormProps) {
  const [form, setForm] = useState({ api: "anthropic", url: "", model: "", key: "", bearer: false, skip_test: false });
  const action = useAction();
  const bind = (name: "api" | "url" | "model" | "key") => ({
    value: form[name],
    onInput: (event: { currentTarget: { value: string } }) => setForm({ ...form, [name]: event.currentTarget.value }),
  });
  const save = async () => {
    onStored(
      await change("SetProvider", { ...form, project, url: form.url.trim() || undefined }, undefined, TEST_TIMEOUT_MS),
    );
  };
  return (
    <form class="card padded form" onSubmit={(event) => (event.preventDefault(), action.run(save))}>
      <div class="pair">
        <Field label="API" hint="This replaces the present provider for that API.">
          <select {...bind("api")}>
            <Options choices={APIS} />
          </select>
        </Field>
        <Field label="Server URL" hint="As the hosts reach it. Leave it empty for the official service.">
          <input class="code" {...VERBATIM} {...bind("url")} />
        </Field>
      </div>
      <div class="pair">
        <Field label="Default model" hint="Leave it empty for the coding agent's own default.">
          <input class="code" {...VERBATIM} {...bind("model")} />
        </Field>
        <Field label="API key" hint="Leave it empty if the server needs none.">
          <input type="password" {...VERBATIM} autocomplete="new-password" {...bind("key")} />
        </Field>
      </div>
      <Tick
        label="Send the key as a bearer token"
        checked={form.bearer}
        onChange={(bearer) => setForm({ ...form, bearer })}
      />
      <Tick
        label="Skip the test request"
        checked={form.skip_test}
        onChange={(skip_test) => setForm({ ...form, skip_test })}
      />
      <Problem failure={action.failure} />
      <div class="buttons">
        <button class="primary" disabled={action.busy}>
          {action.busy ? "Testing…" : "Store provider"}
        </button>
        <button type="button" onClick={onCancel}>
          Cancel
        </button>
      </div>
    </form>
  );
}
