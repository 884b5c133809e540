// What an operator can do with a host.

import { useState } from "preact/hooks";
import { change } from "../../api/http";
import type { Host, ReadInfo } from "../../api/types";
import { count, revealed, sentence } from "../../format";
import { FormDialog, Opens } from "../../parts/Ask";
import { Problem, Prose } from "../../parts/small";
import { isAdmin, isOperator } from "../../state/me";
import { useAction } from "../../state/query";

interface Props {
  host: Host;
  /** Of the answer that had the host. */
  info?: ReadInfo;
}

export function HostActions({ host, info }: Props) {
  const action = useAction();
  if (!isOperator("")) return null;
  const { id, name, runners } = host;
  const isClosed = host.cordoned || host.draining;
  const isSilent = host.state === "HOST_STATE_UNREACHABLE";
  const drain = async () => {
    const { unsaved } = await change("DrainHost", { host: id });
    return (
      unsaved.length > 0 && [
        <p>The drain has begun, but this work stays on {name}:</p>,
        unsaved.map((text) => (
          <p class="note waiting">
            <Prose text={sentence(revealed(text))} />
          </p>
        )),
      ]
    );
  };
  return (
    <>
      <div class="chips">
        <button
          aria-label={`${isClosed ? "Uncordon" : "Cordon"} ${name}`}
          title={isClosed ? "It takes new work again" : "It takes no new work, and what runs stays"}
          aria-disabled={action.busy}
          onClick={() => action.run(() => change("SetHostCordon", { host: id, cordoned: !isClosed }))}
        >
          {isClosed ? "Uncordon" : "Cordon"}
        </button>
        {!isSilent && (!host.draining || runners > 0) && (
          <Opens label="Drain" of={name}>
            {(close) => (
              <FormDialog title={`Drain ${name}?`} verb="Drain" isDanger submit={drain} close={close}>
                <p>
                  It takes no new work, and has {count(runners, "runner")} now. Those that may run elsewhere are
                  interrupted, and go on when another host has room.
                </p>
              </FormDialog>
            )}
          </Opens>
        )}
        {isSilent && (
          <Opens label="Declare dead" of={name}>
            {(close) => <DeclareDead host={host} info={info} close={close} />}
          </Opens>
        )}
        {isAdmin("") && (isSilent || isClosed) && runners === 0 && (
          <Opens label="Remove" of={name}>
            {(close) => (
              <FormDialog
                title={`Remove ${name}?`}
                verb="Remove"
                isDanger
                submit={async () => void (await change("RemoveHost", { host: id }))}
                close={close}
              >
                <p>Its key is refused from now on. To come back, the machine has to join with a new token.</p>
              </FormDialog>
            )}
          </Opens>
        )}
      </div>
      <Problem failure={action.failure} />
    </>
  );
}

function DeclareDead({ host, info, close }: Props & { close(): void }) {
  // The declaration must not cover work that starts there while the person reads this.
  const [seen] = useState(info && { incarnation: info.incarnation, index: info.applied_index });
  const submit = async () => void (await change("DeclareHostDead", { host: host.id, seen }));
  return (
    <FormDialog title={`Declare ${host.name} dead?`} verb="Declare dead" isDanger submit={submit} close={close}>
      <p>Its work can then go on elsewhere. If the machine is only cut off, that work would run twice.</p>
      <label class="tick">
        <input type="checkbox" required />I have made sure that nothing runs there
      </label>
    </FormDialog>
  );
}
