// The buttons in a session's header, and their dialogs.

import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { call, change, type Sparse } from "../../api/http";
import type { ChangeAction, Session } from "../../api/types";
import { Dialog } from "../../parts/Dialog";
import { Icon } from "../../parts/Icon";
import { Problem } from "../../parts/small";
import type { Item } from "../../state/live";
import { useAction, useQuery } from "../../state/query";
import { go } from "../../state/route";
import { narrow } from "../../state/screen";
import { Continue, verbOf } from "../inbox/Continue";
import { buildOn, editAndRetry } from "../start/draft";
import { inOwnMode, repositoryAddress } from "./change";
import { downloadPatch } from "./download";
import { hasOpenPull, offersOf, type Offer } from "./offers";
import { Publish } from "./Publish";
import { Accept } from "./Result";
import { canInterrupt, Stop } from "./Stop";

/** Without `run` and `href`, the button opens its dialog. */
interface Button {
  label: string;
  run?(): Promise<unknown>;
  href?: string;
}

/** These are never the main button. */
const QUIET: Offer[] = ["stop", "resume", "build", "download", "archive", "output", "delete"];

function buttonsOf(row: Item, session: Session | undefined, idFor: (what: string) => string): Record<Offer, Button> {
  const start = (action: Sparse<ChangeAction>) => () =>
    change("ContinueTask", { task: row.id, action }, idFor(JSON.stringify(action) + row.runner));
  const archive = (undo: boolean) => () => change("ArchiveSession", { session: row.id, undo });
  const url = row.pull?.url ?? "";
  return {
    stop: { label: "Stop" },
    unpause: { label: "Unpause", run: () => change("SetRunnerPause", { runner: row.runner, paused: false }) },
    edit: { label: "Edit and retry", run: async () => editAndRetry(session!) },
    key: { label: "Set a key", href: "#/settings" },
    repository: { label: "Repository and git token", href: repositoryAddress(row.project) },
    build: { label: "Build on this", run: async () => buildOn(row) },
    setup: { label: "Set up the project", href: `#/projects/${row.project}` },
    budgets: { label: "See budgets", href: "#/budgets" },
    hosts: { label: "See host", href: `#/hosts?q=${encodeURIComponent(row.host)}` },
    approve: { label: "Approve" },
    continue: { label: verbOf(row) },
    retry: { label: "Retry with another model" },
    accept: { label: "Accept" },
    output: { label: "See its output", href: `#/sessions/${row.id}/terminal` },
    check: { label: "Run the checks", run: start({ check: true }) },
    update: { label: `Update from ${session?.change?.branch ?? "its base"}`, run: start({ fetch: {} }) },
    publish: { label: hasOpenPull(row) && row.pull!.number ? "Update pull request" : "Create pull request" },
    forge: { label: "Open pull request", href: /^https?:\/\//i.test(url) ? url : `#/sessions/${row.id}/changes` },
    resume: { label: row.session ? "Resume" : "Run again" },
    download: { label: "Download patch", run: () => downloadPatch(row.id, row.name) },
    archive: { label: "Archive", run: archive(false) },
    restore: { label: "Unarchive", run: archive(true) },
    delete: { label: "Delete" },
  };
}

export function Actions({ row, session, isFolded }: { row: Item; session?: Session; isFolded: boolean }) {
  const forges = useQuery("ListForges", row.session ? {} : undefined, { topics: ["forge"] });
  const forge = forges.data?.forges.find(({ project }) => project === row.project);
  const [asked, setAsked] = useState<Offer>();
  const action = useAction();
  const close = () => setAsked(undefined);
  const offers = offersOf(row, session, Boolean(forge));
  const buttons = buttonsOf(row, session, action.idFor);
  // Decided when the dialog opens: a turn that ends must not put another button under the pointer.
  const interrupts = useMemo(() => asked === "stop" && session && canInterrupt(row, session), [asked]);
  const visible = isFolded ? 0 : narrow.value ? 1 : 3;
  const draw = (offer: Offer) => {
    const { label, run, href } = buttons[offer];
    const look = offer === offers[0] && !isFolded && !QUIET.includes(offer) ? "primary" : "";
    return href ? (
      <a
        key={offer}
        class={`button ${look}`}
        href={href}
        target={href.startsWith("#") ? undefined : "_blank"}
        rel="noopener noreferrer"
      >
        {label}
      </a>
    ) : (
      <button
        key={offer}
        class={look}
        aria-disabled={action.busy}
        onClick={() => (run ? action.run(run) : setAsked(offer))}
      >
        {label}
      </button>
    );
  };
  return (
    <>
      <div
        class={`actions ${isFolded ? "folded" : ""}`}
        role="group"
        aria-label="Actions"
        aria-busy={row.session && !(session && forges.data)}
      >
        {offers.slice(0, visible).map(draw)}
        {offers.length > visible && <Menu>{offers.slice(visible).map(draw)}</Menu>}
      </div>
      <Problem failure={action.failure} />
      {(asked === "approve" || asked === "continue" || asked === "retry") && (
        <Continue row={row} isRetry={asked === "retry"} close={close} />
      )}
      {asked === "accept" && session && <Accept session={session} close={close} />}
      {asked === "publish" && (
        <Publish
          row={row}
          session={session}
          repository={forge?.repository}
          label={buttons.publish.label}
          close={close}
        />
      )}
      {interrupts && session && <Stop row={row} session={session} close={close} />}
      {!interrupts && (asked === "stop" || asked === "resume" || asked === "delete") && (
        <Confirmation row={row} offer={asked} verb={buttons[asked].label} close={close} />
      )}
    </>
  );
}

/** It closes after any click, and on Escape. */
function Menu({ children }: { children: ComponentChildren }) {
  const menu = useRef<HTMLDetailsElement>(null);
  const close = () => {
    if (menu.current?.contains(document.activeElement)) menu.current.querySelector("summary")!.focus();
    menu.current?.removeAttribute("open");
  };
  useEffect(() => {
    const closeUnlessToggled = ({ target }: MouseEvent) =>
      menu.current?.firstElementChild?.contains(target as Node) || close();
    addEventListener("click", closeUnlessToggled, true);
    return () => removeEventListener("click", closeUnlessToggled, true);
  }, []);
  return (
    <details class="menu" ref={menu} onKeyDown={({ key }) => key === "Escape" && close()}>
      <summary class="button" title="More actions" aria-label="More actions">
        <Icon name="more" />
      </summary>
      <div class="card">{children}</div>
    </details>
  );
}

interface ConfirmationProps {
  row: Item;
  offer: "stop" | "resume" | "delete";
  verb: string;
  close(): void;
}

const LOST_STOP =
  "Its host does not answer, so it may keep running there. The stop is pending until the host is back or declared dead.";

function Confirmation({ row, offer, verb, close }: ConfirmationProps) {
  const action = useAction();
  const { effect, run } = {
    stop: {
      effect: `${row.state === "lost" ? LOST_STOP : "It ends now."}${row.session ? " Its conversation and files are kept, and you can resume it." : ""}`,
      run: () => change("KillRunners", { runners: [row.runner] }),
    },
    resume: {
      effect: row.session
        ? `It goes on with its conversation and its files${row.outcome ? ", as a task that ends with its checks" : ""}.`
        : "Its command starts from the beginning.",
      run: async () => {
        if (!row.session) return change("RestartRunner", { runner: row.runner });
        const { session } = await call("GetSession", { session: row.id });
        return change("ContinueTask", { task: row.id, ...inOwnMode(session!) }, action.idFor(row.runner));
      },
    },
    delete: {
      effect: `Its conversation and files are deleted for good.${
        hasOpenPull(row) ? " Its pull request stays open, but the agent can no longer work on it." : ""
      } To only hide it, archive it instead.`,
      run: () =>
        change("DeleteSession", { session_id: row.id, abandon_pull_request: hasOpenPull(row) }).then(() =>
          go("#/sessions"),
        ),
    },
  }[offer];
  return (
    <Dialog title={`${verb} ${row.name}?`} onClose={close}>
      <p>{effect}</p>
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button
          class={offer === "resume" ? "primary" : "danger"}
          aria-disabled={action.busy}
          onClick={() => action.run(() => run().then(close))}
        >
          {verb}
        </button>
      </div>
    </Dialog>
  );
}
