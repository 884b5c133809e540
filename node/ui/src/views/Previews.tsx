// The previews that run or have failed, each with its log and a button that stops it.

import { useState } from "preact/hooks";
import { change } from "../api/http";
import type { Preview } from "../api/types";
import { sentence } from "../format";
import { Dialog } from "../parts/Dialog";
import { Age, Badge, Empty, Heading, Loaded, Problem, Prose } from "../parts/small";
import { isDeveloper } from "../state/me";
import { useAction, useQuery } from "../state/query";
import { usePreviews } from "../state/previews";

const LOG_POLL_MS = 2000;

export function Previews() {
  const query = usePreviews();
  if (!isDeveloper()) return <Empty icon="sessions" title="Previews are for developers" />;
  return (
    <div class="view reading">
      <Heading title="Previews" />
      <Loaded query={query}>
        {({ previews }) =>
          previews.length === 0 ? (
            <Empty icon="sessions" title="No previews are running">
              <p>A preview starts when somebody opens it from a task.</p>
            </Empty>
          ) : (
            <>
              <p class="quiet">
                Each one counts toward its project's quota. An unused one makes room for a waiting task.
              </p>
              {previews.map((preview) => (
                <section key={preview.instance_id} class="card padded" aria-label={nameOf(preview)}>
                  <Instance preview={preview} refresh={query.refresh} hasLink />
                </section>
              ))}
            </>
          )
        }
      </Loaded>
    </div>
  );
}

const nameOf = ({ is_base, session_name }: Preview): string => `${is_base ? "Base" : "Preview"} of ${session_name}`;

export function Instance({ preview, refresh, hasLink }: { preview: Preview; refresh(): void; hasLink?: boolean }) {
  const [showsLog, setShowsLog] = useState(false);
  const action = useAction();
  const { state, is_unused, message, note, runner } = preview;
  const stop = () => change("KillRunners", { runners: [runner], force: true }).then(refresh);
  return (
    <div class="outcome">
      <p class="marks">
        {hasLink ? <a href={`#/sessions/${preview.session_id}/changes`}>{nameOf(preview)}</a> : nameOf(preview)}
        <Badge tone={state === "failed" ? "failed" : state === "starting" ? "queued" : is_unused ? "resting" : "good"}>
          {is_unused ? "unused" : state}
        </Badge>
        <span class="quiet">
          {hasLink && `${preview.project} · `}started <Age at={preview.started_at_unix_ms} ago />
        </span>
        <button class="small" onClick={() => setShowsLog(true)}>
          Log
        </button>
        {state !== "failed" && (
          <button
            class="small"
            title="Its data is discarded"
            aria-disabled={action.busy}
            onClick={() => action.run(stop)}
          >
            Stop
          </button>
        )}
      </p>
      {message && (
        <p class={state === "failed" ? "note failed" : "quiet"}>
          <Prose text={sentence(message)} />
        </p>
      )}
      {note && <p class="words">{note}</p>}
      <Problem failure={action.failure} />
      {showsLog && <Log preview={preview} close={() => setShowsLog(false)} />}
    </div>
  );
}

function Log({ preview, close }: { preview: Preview; close(): void }) {
  const query = useQuery("ListPreviews", { session: preview.session_id, with_logs: true }, { every: LOG_POLL_MS });
  return (
    <Dialog title={`${nameOf(preview)}: the end of its log`} onClose={close} wide>
      <Loaded query={query}>
        {({ previews }) => (
          <div class="log-end" tabIndex={0} role="group" aria-label="Log">
            <pre>{previews.find(({ is_base }) => is_base === preview.is_base)?.log ?? "The preview has stopped."}</pre>
          </div>
        )}
      </Loaded>
      <div class="buttons">
        <button onClick={close}>Close</button>
      </div>
    </Dialog>
  );
}
