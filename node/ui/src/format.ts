// Numbers, times and foreign text as people read them.

import type { Roles, Usage } from "./api/types";

const plain = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const moments = new Intl.DateTimeFormat(undefined, {
  month: "short",
  day: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
});

export const number = (value: number) => plain.format(value);
export const compact = (value: number) => short.format(value);
export const count = (value: number, noun: string) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const moment = (ms: number) => moments.format(ms);
export const tokens = (usage: Usage) => usage.input + usage.output + usage.cache_read + usage.cache_write;
export const person = (actor: string) => actor.replace(/^user\//, "");
/** A text that begins with an address stays as it is. */
export const capital = (text: string) =>
  /^\w+(:\/\/|@)/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);
export const sentence = (text: string) => capital(text) + (/[.?!…]$/.test(text) ? "" : ".");

export function dollars(micro: number): string {
  const digits = micro > 0 && micro < 10_000 ? (micro < 100 ? 6 : 4) : 2;
  return `$${(micro / 1e6).toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits })}`;
}

export function bytes(value: number): string {
  const units = ["B", "kB", "MB", "GB", "TB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log10(Math.max(1, value)) / 3));
  return `${number(Number((value / 1000 ** power).toFixed(1)))} ${units[power]}`;
}

export function span(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 2 * 86_400 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} d`;
}

/** Spells out characters that are invisible or reorder their neighbours: what is approved must be what is read. */
export function revealed(text: string): string {
  return text.replace(
    /[\0-\x08\x0b-\x1f\x7f-\x9f\u00ad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\u{e0000}-\u{e007f}]/gu,
    (character) => `‹U+${character.codePointAt(0)!.toString(16).toUpperCase().padStart(4, "0")}›`,
  );
}

export const fileName = (path: string): string => revealed(path).replaceAll("\n", "‹U+000A›");

/** The words of a command line. Quotes and backslashes group, as in a shell; nothing is expanded. */
export function splitCommand(line: string): string[] | undefined {
  const word = /(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\])+/gs;
  if (line.replace(word, "").trim()) return undefined;
  const unquote = (text: string) =>
    text.replace(
      /'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)/gs,
      (_, single?: string, double?: string, escaped?: string) =>
        single ?? double?.replace(/\\(["\\])/g, "$1") ?? escaped!,
    );
  return (line.match(word) ?? []).map(unquote);
}

export function joinCommand(words: string[]): string {
  return words.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`)).join(" ");
}

export function rolesText(roles?: Roles): string {
  const inProjects = Object.entries(roles?.projects ?? {}).map(([project, role]) => `${role} in ${project}`);
  return [roles?.global, ...inProjects].filter(Boolean).join(", ") || "no role";
}

/** A pull request as its forge writes it. On GitLab, `#7` would name an issue. */
export function reference({ number, url }: { number: number; url: string }): string {
  return `${url.includes("/-/merge_requests/") ? "!" : "#"}${number}`;
}
