// Invites people, changes their roles, and removes them.

import { change } from "../../api/http";
import type { User } from "../../api/types";
import { moment, person, rolesText } from "../../format";
import { FormDialog, Opens, useFields } from "../../parts/Ask";
import { Dialog } from "../../parts/Dialog";
import { Age, Problem, Section, Table } from "../../parts/small";
import { me } from "../../state/me";
import { useQuery } from "../../state/query";
import { provider } from "../../state/signOn";
import { SignInAgain, useIsRecent } from "../settings/RecentSignIn";
import { Field, Options, VERBATIM } from "../start/Field";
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
  const { through, recent_until_unix_ms } = me.value!;
  // Whoever joined would outlast the removal of a lost device, so the node wants a fresh sign-in from one.
  const isRefused = through === "device" && !recent_until_unix_ms;
  return (
    <Opens label="Invite" isPrimary>
      {(close) => (isRefused ? <NoTokens close={close} /> : <Invitation close={close} />)}
    </Opens>
  );
}

function NoTokens({ close }: { close(): void }) {
  return (
    <Dialog title="Invite a person" onClose={close}>
      <p>
        This browser was signed in with a link, so it cannot give access that outlasts it. Open the page with{" "}
        <code>stratavore ui</code> to invite somebody.
      </p>
      <div class="buttons">
        <button onClick={close}>Close</button>
      </div>
    </Dialog>
  );
}

function ThroughProvider() {
  if (!provider.value) return null;
  return (
    <p class="note">
      For somebody with an account at {new URL(provider.value.issuer).host}, add them to a group there, and send them{" "}
      <code>{location.href.split("#")[0]}</code>. An invitation is for others: their access lasts until you remove them
      here.
    </p>
  );
}

function Invitation({ close }: { close(): void }) {
  const [{ name, role, project, hours }, bind] = useFields({ name: "", role: "developer", project: "", hours: "24" });
  const isRecent = useIsRecent();
  const submit = async () => {
    const roles = project ? { global: "", projects: { [project]: role } } : { global: role, projects: {} };
    const { command, until } = await invite(roles, Number(hours) * 3_600_000, name.trim());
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
  if (!isRecent)
    return (
      <Dialog title="Invite a person" onClose={close}>
        <ThroughProvider />
        <SignInAgain />
      </Dialog>
    );
  return (
    <FormDialog title="Invite a person" verb="Make the invitation" submit={submit} close={close}>
      <ThroughProvider />
      <Field label="Name" hint="Optional. Otherwise they join under the login that they have on their own machine.">
        <input {...VERBATIM} {...bind("name")} />
      </Field>
      <RoleFields bind={bind} roles={ROLES} />
      <Field label="Valid for">
        <select {...bind("hours")}>
          <Options choices={HOURS} />
        </select>
      </Field>
    </FormDialog>
  );
}

/** Those that somebody could still use. */
export function Invitations() {
  const query = useQuery("ListTokens", {}, { topics: ["token", "user"], every: 10_000 });
  const open = query.data?.tokens.filter(({ role, state }) => role === "ROLE_USER" && state === "unused") ?? [];
  if (open.length === 0) return <Problem failure={query.failure} />;
  return (
    <Section title="Open invitations" total={open.length}>
      <Table
        label="Open invitations"
        columns={["Roles", "Made", "Valid until", "Actions"]}
        rows={open.map(({ id, roles, created_by, created_at_unix_ms, expires_at_unix_ms }) => [
          rolesText(roles),
          <span>
            <Age at={created_at_unix_ms} ago /> by {person(created_by)}
          </span>,
          moment(expires_at_unix_ms),
          <Opens key={id} label="Withdraw" of={`invitation ${id}`}>
            {(close) => (
              <FormDialog
                title="Withdraw the invitation?"
                verb="Withdraw"
                isDanger
                submit={() => change("RevokeToken", { token_id: id }).then(query.refresh)}
                close={close}
              >
                <p>Nobody can join with it any more.</p>
              </FormDialog>
            )}
          </Opens>,
        ])}
      />
    </Section>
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
              {user.account && (
                <p class="note waiting">
                  Their account can never sign in again. To end their access for a while, change their groups at the
                  provider instead.
                </p>
              )}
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
