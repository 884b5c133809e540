// Reads the numbers that people type into fields.

import { Failure } from "./api/http";

export const invalid = (what: string, next: string): Failure => new Failure(what, next, "INVALID_ARGUMENT");

/** A positive number, with a decimal point or comma. Absent if the field is empty. */
export function amountOf(text: string, what: string, example: string): number | undefined {
  let digits = text.trim().replace(/^\$\s*/, "");
  if (!text.trim()) return undefined;
  // A guess could make a limit a thousand times too high.
  if (/^[1-9]\d{0,2},\d{3}$/.test(digits))
    throw invalid(
      `the ${what} ${digits} can be read in two ways`,
      `write ${digits.replace(",", "")} or ${Number(digits.replace(",", "."))}`,
    );
  if (/^\d{1,3}(,\d{3})+\.\d+$|^\d{1,3}(,\d{3}){2,}$/.test(digits)) digits = digits.replaceAll(",", "");
  const amount = /^\d{0,9}([.,]\d{1,6})?$/.test(digits) ? Number(digits.replace(",", ".")) : 0;
  if (amount === 0) throw invalid(`the ${what} is not a positive number`, `write it like ${example}`);
  return amount;
}

/** In millionths of a dollar. */
export function costLimitOf(text: string): number | undefined {
  const amount = amountOf(text, "cost limit", "5 or 2.50");
  return amount && Math.round(amount * 1e6);
}

/** In milliseconds. */
export function timeLimitOf(minutes: string): number | undefined {
  const amount = amountOf(minutes, "time limit", "90");
  return amount && Math.ceil(amount * 60_000);
}

/** For a field, where a value in `unit`s is typed. Zero is no limit, and leaves it empty. */
export const fieldText = (value: number | undefined, unit: number): string =>
  value ? String(Number((value / unit).toFixed(6))) : "";

export const timeLimitText = (ms: number): string =>
  ms < 60_000 ? `${Math.ceil(ms / 1000)} s` : `${Number((ms / 60_000).toFixed(1))} min`;
