// What a reviewer reads first: the open warnings, the result, and what the agent has said about its work.

import type { Session } from "../../../api/types";
import type { Item } from "../../../state/live";
import { Markdown } from "../../../text/Markdown";
import { reportText } from "../../../text/report";
import { MovedBase } from "../MovedBase";
import { Preview } from "../Preview";
import { Result } from "../Result";
import { Warnings } from "../Warnings";

export function Summary({ row, session }: { row: Item; session?: Session }) {
  const report = session?.result?.report;
  const said = report && reportText(report).trim();
  const { description, description_is_cut } = session?.change ?? {};
  return (
    <>
      <Warnings session={session} />
      <MovedBase row={row} session={session} />
      {!row.live && <Result session={session} />}
      {said && (
        <section class="card padded">
          <h2>The agent's report</h2>
          <Markdown text={said} />
        </section>
      )}
      {description && description.trim() !== said && (
        <section class="card padded">
          <h2>Description</h2>
          <Markdown text={description + (description_is_cut ? "…" : "")} />
        </section>
      )}
      <Preview session={session} />
    </>
  );
}
