// What belongs to the person: keys, notifications and devices.

import { change } from "../../api/http";
import { rolesText } from "../../format";
import { Age, Heading, Loaded, Table } from "../../parts/small";
import { isDeveloper, me } from "../../state/me";
import { useQuery } from "../../state/query";
import { Channels } from "./Channels";
import { Providers } from "./Providers";
import { Remove } from "./Remove";
import { Secrets } from "./Secrets";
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
