// The keys of a person, or of a project.

import { useState } from "preact/hooks";
import { change } from "../../api/http";
import { Age, Problem, Table } from "../../parts/small";
import { useAction, useQuery } from "../../state/query";
import { Field, VERBATIM } from "../start/Field";
import { Remove } from "./Remove";

export function Secrets({ project = "" }: { project?: string }) {
  const query = useQuery("ListSecrets", { project });
  const usual = new Set(
    useQuery("ListCodingAgents", {}).data?.agents.flatMap(({ logins }) => logins.filter((name) => !name.endsWith("_"))),
  );
  const [name, setName] = useState("ANTHROPIC_API_KEY");
  const [value, setValue] = useState("");
  const action = useAction();
  const whose = project ? "The project's" : "Your";
  const own = query.data?.secrets.filter((secret) => secret.project === project) ?? [];
  const save = async () => {
    await change("SetSecret", { project, name: name.trim(), value: value.trim() });
    setValue("");
    query.refresh();
  };
  return (
    <section aria-label="Keys">
      <h2>Keys</h2>
      <Problem failure={query.failure} />
      {own.length > 0 && (
        <Table
          label={project ? "Its keys" : "Your keys"}
          columns={["Name", "Stored", "Action"]}
          rows={own.map(({ name, set_at_unix_ms }) => [
            <code>{name}</code>,
            <Age at={set_at_unix_ms} ago />,
            <Remove
              key={name}
              what={name}
              effect={`${whose} sessions go without it from their next start on.`}
              remove={() => change("SetSecret", { project, name }).then(query.refresh)}
            />,
          ])}
        />
      )}
      <form class="card padded form" onSubmit={(event) => (event.preventDefault(), action.run(save))}>
        <div class="pair">
          <Field
            label="Name of the variable"
            hint={
              project
                ? "A person's own key of the same name wins over it."
                : "Yours wins over a project's of the same name. For a project's gateway, store your key as a provider below."
            }
          >
            <input
              class="code"
              required
              list="logins"
              {...VERBATIM}
              value={name}
              onInput={(event) => setName(event.currentTarget.value)}
            />
          </Field>
          <Field label="Key" hint={`${whose} sessions get it when they start. It is never shown again.`}>
            <input
              type="password"
              required
              {...VERBATIM}
              autocomplete="new-password"
              value={value}
              onInput={(event) => setValue(event.currentTarget.value)}
            />
          </Field>
        </div>
        <datalist id="logins">
          {[...usual].map((name) => (
            <option value={name} />
          ))}
        </datalist>
        <Problem failure={action.failure} />
        <div class="buttons">
          <button class="primary">
            {own.some((secret) => secret.name === name.trim()) ? "Replace key" : "Store key"}
          </button>
        </div>
      </form>
    </section>
  );
}
