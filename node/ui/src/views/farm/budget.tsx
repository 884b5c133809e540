// Sets, changes and removes budgets.

import { amountOf, fieldText, invalid } from "../../amounts";
import { change } from "../../api/http";
import type { Budget } from "../../api/types";
import { capital, compact, dollars } from "../../format";
import { FormDialog, Opens, useFields } from "../../parts/Ask";
import { budgetId } from "../../state/groups";
import { rows } from "../../state/live";
import { isOperator } from "../../state/me";
import { useQuery } from "../../state/query";
import { Field, Options } from "../start/Field";

const PERIODS = { hourly: "An hour", daily: "A day", weekly: "A week", monthly: "A month" };
/** Each is a million of the node's unit. */
const UNITS = { micro_usd: "Dollars", tokens: "Million tokens" };
const ACTIONS = { park: "Sessions wait", stop: "Sessions stop", warn: "Only warn" };

export function scopeName(scope: string): string {
  const [kind = "", name = ""] = scope.split(":");
  return kind === "global"
    ? "All sessions"
    : `${capital(kind)} ${(kind === "session" && rows.value.get(name)?.name) || name}`;
}

function mayChange(scope: string): boolean {
  const [kind, name = ""] = scope.split(":");
  return isOperator(kind === "project" ? name : kind === "session" ? (rows.value.get(name)?.project ?? "") : "");
}

const show = ({ unit }: Pick<Budget, "unit">, amount: number): string =>
  unit === "tokens" ? `${compact(amount)} tokens` : dollars(amount);

function amountIn(text: string): number {
  const amount = amountOf(text, "amount", "50 or 2.50");
  if (!amount) throw invalid("the amount is missing", "write it like 50 or 2.50");
  return Math.round(amount * 1e6);
}

export function NewBudget({ budgets }: { budgets: Budget[] }) {
  if (!isOperator()) return null;
  return (
    <Opens label="Set a budget" isPrimary>
      {(close) => <Create budgets={budgets} close={close} />}
    </Opens>
  );
}

function Create({ budgets, close }: { budgets: Budget[]; close(): void }) {
  const projects = useQuery("ListProjects", {}).data?.projects.map(({ name }) => `project:${name}`) ?? [];
  const users = useQuery("ListUsers", {}).data?.users.map(({ name }) => `user:${name}`) ?? [];
  const scopes = ["global", ...projects, ...users].filter(mayChange);
  const [values, bind] = useFields({ scope: "", period: "daily", unit: "micro_usd", amount: "", action: "park" });
  const wanted = { ...values, scope: values.scope || (scopes[0] ?? "") };
  const replaced = budgets.find((budget) => budgetId(budget) === budgetId(wanted));
  const submit = async () => void (await change("SetBudget", { ...wanted, amount: amountIn(values.amount) }));
  return (
    <FormDialog title="Set a budget" verb="Set" submit={submit} close={close}>
      <Field label="Applies to">
        <select required {...bind("scope")} value={wanted.scope}>
          <Options choices={Object.fromEntries(scopes.map((scope) => [scope, scopeName(scope)]))} />
        </select>
      </Field>
      <div class="pair">
        <Field label="Amount">
          <input required inputMode="decimal" {...bind("amount")} />
        </Field>
        <Field label="Unit">
          <select {...bind("unit")}>
            <Options choices={UNITS} />
          </select>
        </Field>
        <Field label="Period">
          <select {...bind("period")}>
            <Options choices={PERIODS} />
          </select>
        </Field>
        <Field label="At the limit">
          <select {...bind("action")}>
            <Options choices={ACTIONS} />
          </select>
        </Field>
      </div>
      {replaced && <p class="note waiting">This replaces the present budget of {show(replaced, replaced.amount)}.</p>}
    </FormDialog>
  );
}

/** `holds` says that tasks wait for it. */
export function BudgetActions({ budget, holds }: { budget: Budget; holds: boolean }) {
  const { scope, period, unit } = budget;
  if (!mayChange(scope)) return holds ? <p class="quiet">An operator can raise it.</p> : null;
  const name = `the ${period} budget of ${scopeName(scope).replace(/^./, (first) => first.toLowerCase())}`;
  const remove = async () => void (await change("ResetBudget", { scope, period, unit, remove: true }));
  return (
    <div class="chips">
      <Opens label={holds ? "Raise" : "Change"} of={name} isPrimary={holds}>
        {(close) => <Edit budget={budget} name={name} close={close} />}
      </Opens>
      <Opens label="Remove" of={name}>
        {(close) => (
          <FormDialog title={`Remove ${name}?`} verb="Remove" isDanger submit={remove} close={close}>
            <p>It no longer limits the spending, and the tasks that it holds go on at once.</p>
          </FormDialog>
        )}
      </Opens>
    </div>
  );
}

function Edit({ budget, name, close }: { budget: Budget; name: string; close(): void }) {
  const { scope, period, unit, spent } = budget;
  const [values, bind] = useFields({ amount: fieldText(budget.amount, 1e6), action: budget.action });
  const submit = async () => {
    const amount = amountIn(values.amount);
    await change("SetBudget", { scope, period, unit, amount, action: values.action });
    return amount <= spent && <p>It is now {show(budget, amount)}, and that much is already spent.</p>;
  };
  return (
    <FormDialog title={`Change ${name}`} verb="Save" submit={submit} close={close}>
      <Field
        label={unit === "tokens" ? "Amount in million tokens" : "Amount in dollars"}
        hint={`It includes the ${show(budget, spent)} spent so far.`}
      >
        <input required inputMode="decimal" {...bind("amount")} />
      </Field>
      <Field label="At the limit">
        <select {...bind("action")}>
          <Options choices={ACTIONS} />
        </select>
      </Field>
    </FormDialog>
  );
}
