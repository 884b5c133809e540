// The fields that suggest values, and still take any other.

import type { InputHTMLAttributes } from "preact";
import { useId } from "preact/hooks";
import type { Project } from "../../api/types";
import { useQuery } from "../../state/query";
import { Field, VERBATIM } from "./Field";

type Bound = Pick<InputHTMLAttributes<HTMLInputElement>, "value" | "onInput" | "placeholder" | "required">;

/** The agents that work with one maker's models. */
const MODEL_PREFIXES: Record<string, string> = { claude: "claude-", codex: "gpt-", gemini: "gemini-" };

function Suggesting({ values, ...bound }: Bound & { values: string[] }) {
  const id = useId();
  return (
    <>
      <input list={id} {...VERBATIM} {...bound} />
      <datalist id={id}>
        {values.map((value) => (
          <option key={value} value={value} />
        ))}
      </datalist>
    </>
  );
}

export function ModelPicker({ agent, ...bound }: Bound & { agent: string }) {
  const listed = Object.keys(useQuery("GetPrices", {}).data?.models ?? {});
  const values = listed
    .filter((name) => name.startsWith(MODEL_PREFIXES[agent] ?? ""))
    .sort()
    .reverse();
  return <Suggesting values={values} placeholder="default" {...bound} />;
}

export function BranchField({ project, ...bound }: Bound & { project?: Project }) {
  const { branches = [], is_complete } = useQuery("ListBranches", project && { project: project.name }).data ?? {};
  const typed = String(bound.value).trim();
  const isUnknown = is_complete && typed && !branches.includes(typed);
  return (
    <Field label="Branch" hint={isUnknown ? "The forge has no such branch." : undefined}>
      <Suggesting values={branches} placeholder={project?.repository?.branch || "default"} {...bound} />
    </Field>
  );
}
