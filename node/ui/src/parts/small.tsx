// Small parts that many views have.

import type { ComponentChildren } from "preact";
import type { Failure } from "../api/http";
import { moment, number, sentence, span } from "../format";
import type { Tone } from "../state/groups";
import { now, rows } from "../state/live";
import { isDeveloper } from "../state/me";
import type { Query } from "../state/query";
import { parameter, route, setParameter } from "../state/route";
import { piecesOf } from "../text/commands";
import { Icon, type IconName } from "./Icon";

interface Children {
  children?: ComponentChildren;
}

export function Heading({ title, children }: Children & { title: string }) {
  return (
    <div class="heading">
      <h1>{title}</h1>
      {children}
    </div>
  );
}

export function Section({
  title,
  total,
  action,
  children,
}: Children & { title: string; total?: number; action?: ComponentChildren }) {
  return (
    <section class="section" aria-label={title}>
      <div class="heading">
        <h2>
          {title} {total ? <span class="count">{number(total)}</span> : null}
        </h2>
        {action}
      </div>
      {children}
    </section>
  );
}

export function NewSession({ project }: { project?: string }) {
  if (!isDeveloper(project)) return null;
  return (
    <a aria-label="New task" class="button primary" href={project ? `#/new?project=${project}` : "#/new"}>
      <Icon name="plus" />
      <span>
        New<span class="wide-only"> task</span>
      </span>
    </a>
  );
}

export function NeedsDeveloper({ what }: { what: string }) {
  return <p class="note">{what} are shown only to developers of this project.</p>;
}

export function Badge({ tone, children }: Children & { tone: Tone }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Age({ at, ago }: { at: number; ago?: boolean }) {
  const ms = now.value - at;
  return <time title={moment(at)}>{ms < 5000 ? "just now" : `${span(ms)}${ago ? " ago" : ""}`}</time>;
}

export function Empty({ icon, title, children }: Children & { icon: IconName; title: string }) {
  return (
    <div class="empty">
      <Icon name={icon} />
      <h2>{title}</h2>
      {children}
    </div>
  );
}

/** A message of the node, which puts commands between backticks. */
export function Prose({ text }: { text: string }) {
  const [place, id = ""] = route.peek().path;
  const pieces = piecesOf(text, place === "projects" ? id : rows.peek().get(id)?.project);
  return (
    <>
      {pieces.map(({ text, isCode, href }) => (href ? <a href={href}>{text}</a> : isCode ? <code>{text}</code> : text))}
    </>
  );
}

/** Where a person can see or remove the cause of a refusal, by its reason. */
const REMEDIES: Record<string, [label: string, href: string]> = {
  quota_reached: ["See the quotas", "#/budgets"],
  no_capacity: ["See the hosts", "#/hosts"],
  no_host: ["See the hosts", "#/hosts"],
  budget_exhausted: ["See the budgets", "#/budgets"],
  secret_not_found: ["Open Settings", "#/settings"],
  project_not_found: ["See the projects", "#/projects"],
  question_answered: ["Open the inbox", "#/inbox"],
  not_finalized: ["See the cluster", "#/cluster"],
};

export function Problem({ failure }: { failure?: Failure }) {
  if (!failure) return null;
  const [label, href] = REMEDIES[failure.reason] ?? [];
  return (
    <p class="note failed" role="alert">
      <Prose text={sentence(failure.message)} />{" "}
      {failure.next && (
        <span>
          Next: <Prose text={failure.next} />
        </span>
      )}{" "}
      {href && (
        <a class="button" href={href}>
          {label}
        </a>
      )}
    </p>
  );
}

export function Loading() {
  return <p class="loading">Loading…</p>;
}

/** A query's failure, and its last answer. */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ComponentChildren }) {
  return (
    <>
      <Problem failure={query.failure} />
      {query.data ? children(query.data) : !query.failure && <Loading />}
    </>
  );
}

/** Its text is the address's parameter `q`. */
export function Filter({ label }: { label: string }) {
  return (
    <label class="filter">
      <Icon name="search" />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        autocapitalize="off"
        spellcheck={false}
        value={parameter("q")}
        onInput={(event) => setParameter("q", event.currentTarget.value)}
      />
    </label>
  );
}

/** A choice that is kept in the address. The first option is the default, and has the empty value. */
export function Choice({
  name,
  label,
  options,
}: {
  name: string;
  label: string;
  options: (readonly [string, string])[];
}) {
  return (
    <select
      aria-label={label}
      value={parameter(name)}
      onChange={(event) => setParameter(name, event.currentTarget.value)}
    >
      {options.map(([value, text]) => (
        <option key={value} value={value}>
          {text}
        </option>
      ))}
    </select>
  );
}

export function Meter({ used, of, label, tone }: { used: number; of: number; label: string; tone?: Tone }) {
  const percent = Math.min(100, of > 0 ? (100 * used) / of : 100);
  return (
    <div class={`meter ${tone ?? ""}`} role="meter" aria-label={label} aria-valuenow={Math.round(percent)}>
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}

export function Figures({ figures }: { figures: [string, ComponentChildren][] }) {
  return (
    <dl class="figures">
      {figures.map(([name, value]) => (
        <div key={name} class="card">
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Columns from `numbersFrom` on are aligned to the right. On a telephone each row becomes a block. */
export function Table({
  label,
  columns,
  rows,
  numbersFrom = Infinity,
}: {
  label: string;
  columns: string[];
  rows: ComponentChildren[][];
  numbersFrom?: number;
}) {
  const align = (at: number) => (at >= numbersFrom ? "number" : undefined);
  return (
    <div class="card table">
      <table aria-label={label}>
        <thead>
          <tr>
            {columns.map((name, at) => (
              <th scope="col" class={align(at)}>
                {name}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((cells) => (
            <tr>
              {cells.map((cell, at) => (
                <td class={align(at)} data-column={columns[at]}>
                  {cell}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
