// Creates a project, on its own or from the form for a new task.

import { change } from "../../api/http";
import type { Project } from "../../api/types";
import { FormDialog, Opens, useFields } from "../../parts/Ask";
import { isDeveloper } from "../../state/me";
import { go } from "../../state/route";
import { Field, VERBATIM } from "../start/Field";
import { isAddress } from "../start/launchForm";

/** Only in this tab's memory, since the node never gives a secret back. */
let newest: { project: string; url: string; token: string } | undefined;

export async function storeGitToken(project: string, url: string, token: string): Promise<void> {
  await change("SetSecret", { project, name: "GIT_TOKEN", value: token });
  newest = { project, url, token };
}

/** The token that the person has just stored for this repository, so that its forge need not ask again. */
export const newGitToken = ({ name, repository }: Project): string =>
  newest?.project === name && newest.url === repository?.url ? newest.token : "";

/** A path and an ssh address take none. The field is there before an address is typed, so that nobody overlooks it. */
const takesToken = (source: string): boolean => /^(https?:.*|h|ht|htt|https?)?$/i.test(source.trim());

interface Entered {
  name: string;
  source: string;
  token: string;
}

/** `onCreated` comes before the token is stored, which can fail by itself. */
export async function createProject({ name, source, token }: Entered, onCreated: () => void): Promise<void> {
  const place = source.trim();
  await change("CreateProject", { name, ...(isAddress(place) ? { repository: { url: place } } : { path: place }) });
  onCreated();
  if (token.trim() && takesToken(place)) await storeGitToken(name, place, token.trim());
}

type Bound = { value: string; onInput(event: Event): void };

export function ProjectFields({ name, source, token }: Record<keyof Entered, Bound>) {
  return (
    <>
      <Field label="Name of the project">
        <input required placeholder="web" {...VERBATIM} {...name} />
      </Field>
      <Field label="Its repository or directory" hint="An address that git can clone, or a path on the hosts.">
        <input required placeholder="https://example.com/team/web.git" {...VERBATIM} {...source} />
      </Field>
      {takesToken(source.value) && (
        <Field label="Git token" hint="Only for a private repository. It is kept as the project's secret GIT_TOKEN.">
          <input type="password" {...VERBATIM} {...token} />
        </Field>
      )}
    </>
  );
}

export function NewProject() {
  if (!isDeveloper("")) return null;
  return (
    <Opens label="New project" isPrimary>
      {(close) => <Create close={close} />}
    </Opens>
  );
}

function Create({ close }: { close(): void }) {
  const [values, bind] = useFields({ name: "", source: "", token: "" });
  const name = values.name.trim();
  const submit = async () => {
    let exists = false;
    try {
      await createProject({ ...values, name }, () => (exists = true));
    } catch (error) {
      if (!exists) throw error;
      return (
        <p>
          The project exists, but its token was not stored. <a href={`#/projects/${name}?edit=1`}>Enter it again.</a>
        </p>
      );
    }
    go(`#/projects/${name}`);
    return undefined;
  };
  return (
    <FormDialog title="New project" verb="Create" submit={submit} close={close}>
      <ProjectFields name={bind("name")} source={bind("source")} token={bind("token")} />
    </FormDialog>
  );
}
