import { useState } from "preact/hooks";
import { Dialog } from "../../parts/Dialog";
import { Icon } from "../../parts/Icon";
import { Problem } from "../../parts/small";
import { useAction } from "../../state/query";

interface Props {
  what: string;
  effect: string;
  isIcon?: boolean;
  remove(): Promise<unknown>;
}

/** A button that asks first. */
export function Remove({ what, effect, isIcon, remove }: Props) {
  const [asks, setAsks] = useState(false);
  const action = useAction();
  const close = () => setAsks(false);
  return (
    <>
      <button class="small" aria-label={`Remove ${what}`} onClick={() => setAsks(true)}>
        {isIcon ? <Icon name="cross" /> : "Remove"}
      </button>
      {asks && (
        <Dialog title={`Remove ${what}?`} onClose={close}>
          <p>{effect}</p>
          <Problem failure={action.failure} />
          <div class="buttons">
            <button onClick={close}>Cancel</button>
            <button class="primary" onClick={() => action.run(() => remove().then(close))}>
              Remove
            </button>
          </div>
        </Dialog>
      )}
    </>
  );
}
