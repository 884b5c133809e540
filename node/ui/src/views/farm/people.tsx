// Invites people, changes their roles, and removes them.

import { change } from "../../api/http";
import type { User } from "../../api/types";
import { moment, rolesText } from "../../format";
import { FormDialog, Opens, useFields } from "../../parts/Ask";
import { me } from "../../state/me";
import { useQuery } from "../../state/query";
import { provider } from "../../state/signOn";
import { Field, Options } from "../start/Field";
import { invite } from "./invitation";

const ROLES = { viewer: "Viewer", developer: "Developer", operator: "Operator", admin: "Admin" };
const HOURS = { 1: "An hour", 24: "A day" };

type Bind = (name: "role" | "project") => { value: string; onInput(event: Event): void };

function RoleFields({ bind, roles }: { bind: Bind; roles: Record<string, string> }) {
  const projects = useQuery("ListProjects", {}).data?.projects.map(({ name }) => [name, name]) ?? [];
  return (
    <div class="pair">
      <Field label="Role">
        <select {...bind("role")}>
          <Options choices={roles} />
        </select>
      </Field>
      <Field label="Project">
        <select {...bind("project")}>
          <option value="">All projects</option>
          <Options choices={Object.fromEntries(projects)} />
        </select>
      </Field>
    </div>
  );
}

export function Invite() {
  return (
    <Opens label="Invite" isPrimary>
      {(close) => (me.value?.through === "device" ? <NoTokens close={close} /> : <Invitation close={close} />)}
    </Opens>
  );
}

/** The node refuses them to a device, because whoever joined would outlast the removal of a lost one. */
function NoTokens({ close }: { close(): void }) {
  return (
    <FormDialog title="Invite a person" verb="Close" submit={async () => {}} close={close}>
      {provider.value && (
        <p>
          Add them to a group at {new URL(provider.value.issuer).host}, and send them{" "}
          <code>{location.href.split("#")[0]}</code>. They appear here when they have signed in.
        </p>
      )}
      <p>
        This browser cannot make join tokens. Open the page with <code>stratavore ui</code> to make one.
      </p>
    </FormDialog>
  );
}

function Invitation({ close }: { close(): void }) {
  const [{ role, project, hours }, bind] = useFields({ role: "developer", project: "", hours: "24" });
  const submit = async () => {
    const roles = project ? { global: "", projects: { [project]: role } } : { global: role, projects: {} };
    const { command, until } = await invite(roles, Number(hours) * 3_600_000);
    return (
      <>
        <p>
          Send this to one person, in private. It makes them {rolesText(roles)}, works once until {moment(until)}, and
          is shown only now.
        </p>
        <textarea
          class="code"
          readOnly
          rows={7}
          aria-label="Their command"
          value={command}
          onFocus={(event) => event.currentTarget.select()}
        />
      </>
    );
  };
  return (
    <FormDialog title="Invite a person" verb="Make the invitation" submit={submit} close={close}>
      <RoleFields bind={bind} roles={ROLES} />
      <Field label="Valid for">
        <select {...bind("hours")}>
          <Options choices={HOURS} />
        </select>
      </Field>
    </FormDialog>
  );
}

export function PersonActions({ user }: { user: User }) {
  const { name } = user;
  const remove = async () => void (await change("RemoveUser", { user: name }));
  return (
    <div class="chips">
      <Opens label="Roles" of={`of ${name}`}>
        {(close) => <Roles user={user} close={close} />}
      </Opens>
      {name !== me.value?.name && (
        <Opens label="Remove" of={name}>
          {(close) => (
            <FormDialog title={`Remove ${name}?`} verb="Remove" isDanger submit={remove} close={close}>
              <p>They are signed out everywhere within seconds. The tasks that they have started keep running.</p>
            </FormDialog>
          )}
        </Opens>
      )}
    </div>
  );
}

function Roles({ user, close }: { user: User; close(): void }) {
  const [{ role, project }, bind] = useFields({ role: user.roles?.global || "none", project: "" });
  const request = { user: user.name, role, projects: project ? [project] : [], keeps_others: true };
  return (
    <FormDialog
      title={`Roles of ${user.name}`}
      verb="Save"
      submit={async () => void (await change("SetRoles", request))}
      close={close}
    >
      <p>Now: {rolesText(user.roles)}.</p>
      <RoleFields bind={bind} roles={{ none: "None", ...ROLES }} />
      <p class="quiet">
        Their other roles stay{user.account && ", and so do those that their groups give"}. A role for all projects also
        counts in each.
      </p>
    </FormDialog>
  );
}
