import type { BillLine, Budget } from "../api/types";
import { capital, compact, count, dollars, moment, span, tokens } from "../format";
import { lazy } from "../parts/lazy";
import { Paged } from "../parts/Paged";
import { Badge, Choice, Empty, Heading, Loaded, Meter, Problem, Table } from "../parts/small";
import { UsageTable } from "../parts/UsageTable";
import { budgetId, heldByBudget } from "../state/groups";
import { now, rows } from "../state/live";
import { isOperator } from "../state/me";
import { useQuery } from "../state/query";
import { parameter } from "../state/route";
import { BudgetActions, NewBudget, scopeName } from "./farm/budget";
import { Quotas } from "./farm/quotas";

const Chart = lazy(() => import("../parts/Chart").then((module) => module.Chart));

const DAY_MS = 86_400_000;
const WHEN = { topics: ["budget"], every: 10_000 };
const ACTIONS: Record<string, string> = { park: "sessions wait", stop: "sessions stop", warn: "it only warns" };

const heldCount = (budget: Budget): number => heldByBudget.value.get(budgetId(budget))?.length ?? 0;

export function Budgets() {
  const budgets = useQuery("ListBudgets", {}, WHEN);
  // The limit of a task that has ended holds nothing up.
  const isIdle = ({ scope }: Budget) => scope.startsWith("session:") && !rows.value.get(scope.split(":")[1]!)?.live;
  const shown = budgets.data?.budgets.filter((budget) => !isIdle(budget)) ?? [];
  const share = (budget: Budget) => budget.spent / Math.max(1, budget.amount);
  return (
    <div class="view">
      <Heading title="Budgets">{budgets.data && <NewBudget budgets={budgets.data.budgets} />}</Heading>
      <Loaded query={budgets}>
        {() =>
          shown.length === 0 ? (
            <p class="note">No budget limits the spending yet.{!isOperator() && " An operator can set one."}</p>
          ) : (
            <Paged items={shown.toSorted((a, b) => heldCount(b) - heldCount(a) || share(b) - share(a))} first={60}>
              {(shown) => (
                <div class="grid">
                  {shown.map((budget) => (
                    <BudgetCard key={budgetId(budget)} budget={budget} />
                  ))}
                </div>
              )}
            </Paged>
          )
        }
      </Loaded>
      <Spending budgets={budgets.data?.budgets ?? []} />
      <Quotas />
      <Limits />
    </div>
  );
}

function BudgetCard({ budget }: { budget: Budget }) {
  const { spent, amount, exhausted, since_unix_ms: since, until_unix_ms: until } = budget;
  const show = budget.unit === "tokens" ? compact : dollars;
  const endsAt = spent > 0 ? since + ((now.value - since) * amount) / spent : Infinity;
  const held = heldCount(budget);
  // A total has no beginning to measure a rate from, and no end to fall short of.
  const isShort = budget.period !== "total" && !exhausted && held === 0 && endsAt < until;
  return (
    <section class="card padded budget">
      <header>
        <h2>{scopeName(budget.scope)}</h2>
        <Badge tone={exhausted ? "failed" : "resting"}>
          {budget.period}
          {exhausted && ", used up"}
        </Badge>
      </header>
      <p>
        <strong>{show(spent)}</strong>{" "}
        <span class="quiet">
          of {show(amount)}
          {budget.unit === "tokens" && " tokens"}
        </span>
      </p>
      <Meter
        used={spent}
        of={amount}
        label={`${scopeName(budget.scope)}, ${budget.period}`}
        tone={exhausted ? "failed" : isShort || held > 0 ? "waiting" : undefined}
      />
      {held > 0 && (
        <p class="note waiting">
          It holds <a href={`#/queue?budget=${encodeURIComponent(budgetId(budget))}`}>{count(held, "task")}</a>, because
          it does not cover {held === 1 ? "its next request" : "their next requests"}.
        </p>
      )}
      <p class="quiet">
        {isShort && `At this rate it is used up in ${span(endsAt - now.value)}. `}
        {budget.period !== "total" && `Renews in ${span(until - now.value)}. `}At the limit{" "}
        {ACTIONS[budget.action] ?? budget.action}.
      </p>
      <BudgetActions budget={budget} holds={held > 0} />
    </section>
  );
}

function Spending({ budgets }: { budgets: Budget[] }) {
  const days = parameter("days") === "7" ? 7 : parameter("days") === "90" ? 90 : 30;
  const [project, inTokens, by] = [parameter("project"), parameter("unit") === "tokens", parameter("by") || "project"];
  const first = Math.floor(now.value / DAY_MS) - days + 1;
  const daily = useQuery("GetBill", { by: ["day", "project"], since_unix_ms: first * DAY_MS }, WHEN);
  const sums = useQuery(
    "GetBill",
    { by: project && by !== "project" ? [by, "project"] : [by], since_unix_ms: first * DAY_MS },
    WHEN,
  );
  const show = inTokens ? compact : dollars;
  const limit = budgets.find(
    ({ scope, period, unit }) =>
      scope === (project ? `project:${project}` : "global") && period === "daily" && (unit === "tokens") === inTokens,
  );
  const perDay = (lines: BillLine[]) => {
    const values = Array<number>(days).fill(0);
    for (const { group, usage } of lines.filter(({ group }) => !project || group[1] === project)) {
      const at = Date.parse(group[0]!) / DAY_MS - first;
      if (at in values) values[at]! += inTokens ? tokens(usage!) : usage!.micro_usd;
    }
    return values;
  };
  const ofProject = (lines: BillLine[]) =>
    lines
      .filter(({ group }) => !project || group.at(-1) === project)
      .map((line) => ({ ...line, group: line.group.slice(0, 1) }));
  const projects = [...new Set(daily.data?.lines.map(({ group }) => group[1]!))].sort();
  return (
    <>
      <div class="heading">
        <h2>Spending by day</h2>
        <Choice
          name="project"
          label="Project"
          options={[["", "All projects"], ...projects.map((name) => [name, name] as const)]}
        />
        <Choice
          name="unit"
          label="Unit"
          options={[
            ["", "Dollars"],
            ["tokens", "Tokens"],
          ]}
        />
        <Choice
          name="days"
          label="Span"
          options={[
            ["", "30 days"],
            ["7", "7 days"],
            ["90", "90 days"],
          ]}
        />
      </div>
      <Loaded query={daily}>
        {({ lines, unpriced_models }) => {
          if (lines.length === 0) return <Empty icon="budgets" title="Nothing was spent in these days" />;
          const values = perDay(lines);
          return (
            <div class="card padded">
              <p>
                <strong>{show(values.reduce((sum, value) => sum + value))}</strong>{" "}
                <span class="quiet">
                  in {days} days, {show(values.at(-1)!)} today. Days are those of UTC.
                </span>
              </p>
              <Chart firstDay={first} values={values} limit={limit?.amount} show={show} />
              {unpriced_models.length > 0 && <p class="quiet">Without a price: {unpriced_models.join(", ")}.</p>}
            </div>
          );
        }}
      </Loaded>
      {Boolean(daily.data?.lines.length) && (
        <>
          <div class="heading">
            <h2>
              Totals of {days} days{project && ` in ${project}`}
            </h2>
            <Choice
              name="by"
              label="Totals by"
              options={[
                ["", "By project"],
                ...["person", "model", "host", "account"].map((name) => [name, `By ${name}`] as const),
              ]}
            />
          </div>
          <Loaded query={sums}>{({ lines }) => <UsageTable column={capital(by)} lines={ofProject(lines)} />}</Loaded>
        </>
      )}
    </>
  );
}

function Limits() {
  const { data, failure } = useQuery("ListLimits", {}, WHEN);
  const limits = data?.accounts.flatMap(({ name, limits }) => limits.map((limit) => ({ name, ...limit }))) ?? [];
  if (limits.length === 0) return <Problem failure={failure} />;
  return (
    <>
      <h2>Limits of providers</h2>
      <Table
        label="Limits of providers"
        columns={["Account", "Model", "Left", "State"]}
        rows={limits.map(({ name, model, windows, until_ms }) => [
          name,
          model || "all",
          windows.map((window) => `${window.name}: ${window.percent_left} %`).join(", "),
          until_ms > now.value ? (
            <Badge tone="waiting">closed until {moment(until_ms)}</Badge>
          ) : (
            <Badge tone="good">open</Badge>
          ),
        ])}
      />
    </>
  );
}
