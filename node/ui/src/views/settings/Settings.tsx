// What belongs to the person: keys, notifications and devices.

import { useState } from "preact/hooks";
import { change } from "../../api/http";
import { rolesText } from "../../format";
import { Age, Heading, Loaded, Problem, Table } from "../../parts/small";
import { isDeveloper, me } from "../../state/me";
import { useAction, useQuery } from "../../state/query";
import { Field, VERBATIM } from "../start/Field";
import { Channels } from "./Channels";
import { Providers } from "./Providers";
import { Remove } from "./Remove";
import "../../style/settings.css";

export function Settings() {
  const { name, roles } = me.value!;
  const forges =
    useQuery("ListForges", isDeveloper() ? {} : undefined, { topics: ["forge", "user"] }).data?.forges ?? [];
  const links = forges.flatMap(({ links, repository }) =>
    Object.keys(links)
      .filter((login) => links[login] === name)
      .map((login) => `@${login} in ${repository}`),
  );
  return (
    <div class="view reading settings">
      <Heading title="Settings" />
      <p>
        You are <strong>{name}</strong>: {rolesText(roles)}.{" "}
        {links.length > 0 && `What you ask for as ${links.join(", ")} runs with your keys, and is billed to you.`}
      </p>
      {isDeveloper() ? (
        <>
          <Secrets />
          <Providers />
          <Channels />
        </>
      ) : (
        <p class="note">Keys and notifications need the role developer. An admin can give it to you.</p>
      )}
      <Devices />
    </div>
  );
}

function Secrets() {
  const query = useQuery("ListSecrets", {});
  const usual = new Set(
    useQuery("ListCodingAgents", {}).data?.agents.flatMap(({ logins }) => logins.filter((name) => !name.endsWith("_"))),
  );
  const [name, setName] = useState("ANTHROPIC_API_KEY");
  const [value, setValue] = useState("");
  const action = useAction();
  const own = query.data?.secrets.filter(({ project }) => !project) ?? [];
  const save = async () => {
    await change("SetSecret", { name: name.trim(), value: value.trim() });
    setValue("");
    query.refresh();
  };
  return (
    <section aria-label="Keys">
      <h2>Keys</h2>
      <Problem failure={query.failure} />
      {own.length > 0 && (
        <Table
          label="Your keys"
          columns={["Name", "Stored", "Action"]}
          rows={own.map(({ name, set_at_unix_ms }) => [
            <code>{name}</code>,
            <Age at={set_at_unix_ms} ago />,
            <Remove
              key={name}
              what={name}
              effect="Your sessions go without it from their next start on."
              remove={() => change("SetSecret", { name }).then(query.refresh)}
            />,
          ])}
        />
      )}
      <form class="card padded form" onSubmit={(event) => (event.preventDefault(), action.run(save))}>
        <div class="pair">
          <Field
            label="Name of the variable"
            hint="Yours wins over a project's of the same name. For a project's gateway, store your key as a provider below."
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
          <Field label="Key" hint="Your sessions get it when they start. It is never shown again.">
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

function Devices() {
  const query = useQuery("ListDevices", {}, { topics: ["device"] });
  const { name: person, device, recent_until_unix_ms } = me.value!;
  const own = query.data?.devices.filter(({ user }) => user === person) ?? [];
  return (
    <section aria-label="Devices">
      <h2>Devices</h2>
      <Loaded query={query}>
        {() =>
          own.length > 0 && (
            <Table
              label="Your devices"
              columns={["Name", "Signed in", "Action"]}
              rows={own.map(({ id, name, admitted, created_at_unix_ms }) => [
                name,
                admitted ? <Age at={created_at_unix_ms} ago /> : "Not yet",
                id === device ? (
                  <span class="quiet">This browser</span>
                ) : (
                  <Remove
                    key={id}
                    what={name}
                    effect="It loses access at once. Sessions go on."
                    remove={() => change("RemoveDevice", { device: id }).then(query.refresh)}
                  />
                ),
              ])}
            />
          )
        }
      </Loaded>
      <p class="quiet">
        To add one, run <code>stratavore {recent_until_unix_ms ? `login ${location.origin}` : "ui --phone"}</code>.
      </p>
    </section>
  );
}
