// A button that opens a dialog, whose form makes one change and says what has come of it.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { useAction } from "../state/query";
import { Dialog } from "./Dialog";
import { Problem } from "./small";

/** The values of a dialog's text fields and choices. */
export function useFields<T extends Record<string, string>>(initial: T) {
  const [values, setValues] = useState(initial);
  const bind = (name: keyof T) => ({
    value: values[name],
    onInput({ currentTarget }: Event) {
      const { value } = currentTarget as HTMLInputElement;
      setValues((now) => ({ ...now, [name]: value }));
    },
  });
  return [values, bind] as const;
}

interface FormProps {
  title: string;
  verb: string;
  /** It destroys or interrupts something. */
  isDanger?: boolean;
  /** What it returns is shown in place of the form. If that is nothing, the dialog closes. */
  submit(): Promise<ComponentChildren | void>;
  close(): void;
  children: ComponentChildren;
}

export function FormDialog({ title, verb, isDanger, submit, close, children }: FormProps) {
  const action = useAction();
  const [report, setReport] = useState<ComponentChildren>(undefined);
  const run = async () => {
    const said = await submit();
    if (said) setReport(said);
    else close();
  };
  return (
    <Dialog title={title} onClose={close}>
      {report ? (
        <div class="form" role="status">
          {report}
          <div class="buttons">
            <button onClick={close}>Close</button>
          </div>
        </div>
      ) : (
        <form class="form" onSubmit={(event) => (event.preventDefault(), action.run(run))}>
          {children}
          <Problem failure={action.failure} />
          <div class="buttons">
            <button type="button" onClick={close}>
              Cancel
            </button>
            <button class={isDanger ? "danger" : "primary"} aria-disabled={action.busy}>
              {verb}
            </button>
          </div>
        </form>
      )}
    </Dialog>
  );
}

interface OpensProps {
  label: string;
  /** Tells it from the same button of other rows. */
  of?: string;
  isPrimary?: boolean;
  children(close: () => void): ComponentChildren;
}

/** The dialog exists only while it is open, so its fields begin with the present values. */
export function Opens({ label, of, isPrimary, children }: OpensProps) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button
        class={isPrimary ? "primary" : undefined}
        aria-label={of && `${label} ${of}`}
        onClick={() => setOpen(true)}
      >
        {label}
      </button>
      {isOpen && children(() => setOpen(false))}
    </>
  );
}
