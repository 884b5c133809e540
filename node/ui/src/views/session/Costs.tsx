import type { GetSessionResponse } from "../../api/types";
import { compact, dollars, number, tokens } from "../../format";
import { Figures, Loaded } from "../../parts/small";
import { UsageTable } from "../../parts/UsageTable";
import type { Item } from "../../state/live";
import { useQuery, type Query } from "../../state/query";

export function Costs({ row, query }: { row: Item; query: Query<GetSessionResponse> }) {
  const costs = useQuery("GetSessionCosts", { session: row.id }, { after: row, every: row.live ? 3000 : undefined });
  return (
    <div class="pane stack" tabIndex={0} role="group" aria-label="Costs">
      <Loaded query={query}>
        {({ session }) => (
          <Loaded query={costs}>
            {({ lines }) => {
              const counted = lines.reduce((sum, { usage }) => sum + tokens(usage!), 0);
              const spent = lines.reduce((sum, { usage }) => sum + usage!.micro_usd, 0);
              const isUnpriced = lines.some(
                (line) => line.unpriced_tokens > line.extrapolated_tokens && !line.subscription,
              );
              const margin = lines.reduce((sum, line) => sum + line.margin_micro_usd, 0);
              const isEstimate = lines.some((line) => line.extrapolated_tokens > 0);
              const cost = isEstimate ? `about ${dollars(spent - margin)}` : dollars(spent);
              return (
                <>
                  <Figures
                    figures={[
                      ["Cost", isUnpriced || (counted === 0 && row.tokens > 0) ? "unknown" : cost],
                      ["Turns", number(row.turns)],
                      ["Tokens in", compact(session!.summary!.input_tokens + session!.summary!.cache_tokens)],
                      ["Tokens out", compact(session!.summary!.output_tokens)],
                    ]}
                  />
                  {lines.length > 0 && <UsageTable column="Model" lines={lines} />}
                  {counted < row.tokens * 0.9 && (
                    <p class="quiet">
                      The cost covers {compact(counted)} of its {compact(row.tokens)} tokens. The newest requests are
                      counted within seconds; those of long-past starts are only in the{" "}
                      <a href="#/budgets">project's bill</a>.
                    </p>
                  )}
                </>
              );
            }}
          </Loaded>
        )}
      </Loaded>
    </div>
  );
}
