// Edits a project, connects it to its forge, and removes it.

import { useState } from "preact/hooks";
import { change } from "../../api/http";
import type { Forge, Project } from "../../api/types";
import { count, revealed, sentence } from "../../format";
import { FormDialog, Opens, useFields } from "../../parts/Ask";
import { Prose } from "../../parts/small";
import { rows } from "../../state/live";
import { isAdmin, isDeveloper, isOperator } from "../../state/me";
import { useQuery } from "../../state/query";
import { go, parameter, setParameter } from "../../state/route";
import { Field, Options, Tick, VERBATIM } from "../start/Field";
import { newGitToken, storeGitToken } from "./create";

const FORGES = { "": "Find out from the URL", github: "GitHub", gitlab: "GitLab", gitea: "Gitea" };

interface Props {
  project: Project;
  close(): void;
}

export function Manage({ project, onChange }: { project: Project; onChange(): void }) {
  const { name, repository } = project;
  const forges = useQuery("ListForges", isDeveloper(name) ? {} : undefined, { topics: ["forge"] }).data?.forges;
  const forge = forges?.find(({ project }) => project === name);
  if (!isDeveloper(name)) return null;
  return (
    <div class="chips">
      {(isOperator(name) || repository) && (
        <button onClick={() => setParameter("edit", "1")}>{isOperator(name) ? "Edit" : "Git token"}</button>
      )}
      {parameter("edit") && <Edit project={project} close={() => (setParameter("edit", ""), onChange())} />}
      <a class="button" href={`#/projects/${name}/keys`}>
        Keys
      </a>
      {isOperator(name) && repository && forges && (
        <Opens label={forge ? "Replace the forge's token" : "Connect its forge"}>
          {(close) => <Connect project={project} forge={forge} close={close} />}
        </Opens>
      )}
      {isOperator(name) && forge && (
        <Opens label="Disconnect its forge">
          {(close) => (
            <FormDialog
              title={`Disconnect the forge of ${name}?`}
              verb="Disconnect"
              isDanger
              submit={async () => void (await change("DisconnectForge", { project: name }))}
              close={close}
            >
              <p>Its token is forgotten. Open pull requests stay, but nothing reacts to them any more.</p>
            </FormDialog>
          )}
        </Opens>
      )}
      {isAdmin(name) && (
        <Opens label="Remove the project">{(close) => <Remove project={project} close={close} />}</Opens>
      )}
    </div>
  );
}

function Edit({ project: { name, repository, path }, close }: Props) {
  const present = { url: repository?.url ?? "", branch: repository?.branch ?? "", path, token: "" };
  const [values, bind] = useFields(present);
  const [dropsToken, setDropsToken] = useState(false);
  const mayEdit = isOperator(name);
  const edited = (field: keyof typeof present) => (values[field] === present[field] ? undefined : values[field].trim());
  const submit = async () => {
    const [url, branch, path, token] = [edited("url"), edited("branch"), edited("path"), edited("token")];
    // In this order, no token goes to a server that it was not meant for.
    if (dropsToken) await change("SetSecret", { project: name, name: "GIT_TOKEN" });
    if ((url ?? branch ?? path) !== undefined)
      await change("UpdateProject", {
        project: name,
        path,
        repository: (url ?? branch) === undefined ? undefined : { url, branch },
      });
    if (token) await storeGitToken(name, values.url.trim(), token);
  };
  return (
    <FormDialog title={`Edit ${name}`} verb="Save" submit={submit} close={close}>
      <Field label="Repository" hint={mayEdit ? "An address that git can clone." : "An operator can correct it."}>
        <input readOnly={!mayEdit} {...VERBATIM} {...bind("url")} />
      </Field>
      {values.url ? (
        <>
          <Field label="Base branch">
            <input readOnly={!mayEdit} placeholder="default" {...VERBATIM} {...bind("branch")} />
          </Field>
          <Field label="Git token" hint="For a private repository. It is kept as the project's secret GIT_TOKEN.">
            <input type="password" placeholder="as before" {...VERBATIM} {...bind("token")} />
          </Field>
          <Tick label="Remove the stored token" checked={dropsToken} onChange={setDropsToken} />
        </>
      ) : (
        <Field label="Directory on the hosts">
          <input readOnly={!mayEdit} {...VERBATIM} {...bind("path")} />
        </Field>
      )}
      <p class="quiet">A new address applies to new tasks. “Edit and retry” starts a failed one again.</p>
    </FormDialog>
  );
}

function Connect({ project, forge, close }: Props & { forge?: Forge }) {
  const proposed = forge ? "" : newGitToken(project);
  const [{ secret, kind, api }, bind] = useFields({
    secret: proposed,
    kind: forge?.kind ?? "",
    api: forge?.api_url ?? "",
  });
  const submit = async () => {
    const request = { project: project.name, secret: secret.trim(), kind, api_url: api.trim() };
    const { forge, notes } = await change("ConnectForge", request);
    return (
      <>
        <p>
          It is connected to {forge?.repository} as <strong>{forge?.login}</strong>.
        </p>
        {notes.map((note) => (
          <p class="note">
            <Prose text={sentence(revealed(note))} />
          </p>
        ))}
      </>
    );
  };
  return (
    <FormDialog title={`Connect the forge of ${project.name}`} verb="Connect" submit={submit} close={close}>
      <Field
        label="Token"
        hint={`${proposed && secret === proposed ? "This is the git token that you have just stored. Its account must be allowed to push" : "Of an account that may push"} to the repository. Pull requests are opened in its name.`}
      >
        <input required type="password" {...VERBATIM} {...bind("secret")} />
      </Field>
      <Field label="Kind">
        <select {...bind("kind")}>
          <Options choices={FORGES} />
        </select>
      </Field>
      <Field label="Address of its API">
        <input placeholder="found from the URL" {...VERBATIM} {...bind("api")} />
      </Field>
    </FormDialog>
  );
}

function Remove({ project: { name }, close }: Props) {
  const own = [...rows.value.values()].filter((row) => row.project === name && (row.session || row.live));
  const archived = own.filter((row) => row.is_archived).length;
  const list = `#/sessions?q=project:${name}`;
  const submit = async () => {
    await change("RemoveProject", { project: name });
    go("#/projects");
  };
  return (
    <FormDialog title={`Remove ${name}?`} verb="Remove" isDanger submit={submit} close={close}>
      <p>Its settings and secrets are deleted for good. Its repository is not touched.</p>
      {own.length > 0 && (
        <p class="note waiting">
          First delete its {own.length > archived && <a href={list}>{count(own.length - archived, "task")}</a>}
          {own.length > archived && archived > 0 && " and "}
          {archived > 0 && <a href={`${list}&archived=1`}>{count(archived, "archived task")}</a>}.
        </p>
      )}
    </FormDialog>
  );
}
