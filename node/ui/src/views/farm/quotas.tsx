// Shows and changes how much may run at once.

import { amountOf, fieldText, invalid } from "../../amounts";
import { change } from "../../api/http";
import type { ListProjectsResponse, Quota } from "../../api/types";
import { FormDialog, Opens, useFields } from "../../parts/Ask";
import { Loaded, Section, Table } from "../../parts/small";
import { isOperator } from "../../state/me";
import { useQuery } from "../../state/query";
import { Field } from "../start/Field";

const QUOTAS = [
  { name: "max-runners", label: "Runners", unit: 1 },
  { name: "max-cpu", label: "Cores", unit: 1000 },
  { name: "max-memory", label: "Memory in GiB", unit: 2 ** 30 },
];

/** The empty `project` stands for all projects together. */
interface Holder {
  project: string;
  quotas: Quota[];
}

const nameOf = ({ project }: Holder): string => project || "all projects";

const holdersOf = ({ projects, global_quotas }: ListProjectsResponse): Holder[] => [
  { project: "", quotas: global_quotas },
  ...projects.map(({ name, quotas }) => ({ project: name, quotas: quotas.filter(({ scope }) => scope !== "global") })),
];

/** With a `project`, only the quotas that can hold its tasks. */
export function Quotas({ project }: { project?: string }) {
  const query = useQuery("ListProjects", { name: project }, { topics: ["project", "quota", "runner"], every: 10_000 });
  const cell = ({ quotas }: Holder, name: string, unit: number) =>
    quotas
      .filter((quota) => quota.name === name && quota.limit > 0)
      .map(({ used, limit, scope }) => {
        const text = `${Number((used / unit).toFixed(1))} of ${Number((limit / unit).toFixed(1))}`;
        return scope === "file" ? `${text} in .stratavore.yaml` : text;
      })
      .join(", ") || <span class="quiet">no limit</span>;
  return (
    <Section title="Quotas">
      <Loaded query={query}>
        {(answer) => (
          <Table
            label="Quotas"
            columns={["Project", ...QUOTAS.map(({ label }) => label), "Actions"]}
            rows={holdersOf(answer).map((holder) => [
              holder.project || "All together",
              ...QUOTAS.map(({ name, unit }) => cell(holder, name, unit)),
              isOperator(holder.project) && (
                <Opens label="Change" of={`the quotas of ${nameOf(holder)}`}>
                  {(close) => <Edit holder={holder} close={() => (close(), query.refresh())} />}
                </Opens>
              ),
            ])}
          />
        )}
      </Loaded>
    </Section>
  );
}

function Edit({ holder, close }: { holder: Holder; close(): void }) {
  const { project, quotas } = holder;
  const limitOf = (name: string) => quotas.find((quota) => quota.name === name && quota.scope !== "file")?.limit;
  const present = Object.fromEntries(QUOTAS.map(({ name, unit }) => [name, fieldText(limitOf(name), unit)]));
  const [values, bind] = useFields(present);
  const isRequired = (name: string) => Boolean(project) && name === "max-runners";
  const submit = async () => {
    // All are read before any is sent.
    const requests = QUOTAS.filter(({ name }) => values[name] !== present[name]).map(({ name, unit }) => {
      const typed = amountOf(values[name]!, "quota", "8") ?? 0;
      if (unit === 1 && !Number.isInteger(typed))
        throw invalid("the number of runners is not whole", "write it like 8");
      const amount = Math.ceil(typed * unit);
      return isRequired(name) ? { project, max_runners: amount } : { project, quota: name, amount };
    });
    for (const request of requests) await change("SetQuota", request);
  };
  return (
    <FormDialog title={`Quotas of ${nameOf(holder)}`} verb="Save" submit={submit} close={close}>
      <p class="quiet">They limit what runs at once. Lowering one stops nothing that runs.</p>
      {QUOTAS.map(({ name, label }) => (
        <Field key={name} label={label}>
          <input required={isRequired(name)} inputMode="decimal" placeholder="no limit" {...bind(name)} />
        </Field>
      ))}
    </FormDialog>
  );
}
