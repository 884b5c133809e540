import type { BillLine } from "../api/types";
import { compact, dollars, number } from "../format";
import { Paged } from "./Paged";
import { Table } from "./small";

/** Lines of a bill with one column, the most expensive first. */
export function UsageTable({ column, lines }: { column: string; lines: BillLine[] }) {
  const sorted = lines.toSorted((a, b) => b.usage!.micro_usd - a.usage!.micro_usd);
  return (
    <>
      <Paged items={sorted} first={100}>
        {(shown) => (
          <Table
            label={`Spending by ${column.toLowerCase()}`}
            columns={[column, "Requests", "Input", "Output", "Cache", "Cost"]}
            numbersFrom={1}
            rows={shown.map(({ group, subscription, usage, unpriced_tokens, extrapolated_tokens }) => [
              `${group[0] || "unknown"}${subscription ? " (subscription)" : ""}`,
              number(usage!.requests),
              compact(usage!.input),
              compact(usage!.output),
              compact(usage!.cache_read + usage!.cache_write),
              dollars(usage!.micro_usd) +
                (unpriced_tokens > extrapolated_tokens ? "*" : unpriced_tokens > 0 ? "†" : ""),
            ])}
          />
        )}
      </Paged>
      {lines.some((line) => line.extrapolated_tokens > 0) && (
        <p class="quiet">
          † A new model has no price yet. This is an estimate from its previous version, plus a safety margin.
        </p>
      )}
      {lines.some((line) => line.unpriced_tokens > line.extrapolated_tokens) && (
        <p class="quiet">* A model had no price, so the real cost is unknown. This is the amount charged to budgets.</p>
      )}
      {lines.some((line) => line.subscription) && (
        <p class="quiet">For a subscription, the cost is what the same use would have cost by the token.</p>
      )}
    </>
  );
}
