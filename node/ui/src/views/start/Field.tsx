import type { ComponentChildren } from "preact";

export const VERBATIM = { autocapitalize: "off", autocomplete: "off", spellcheck: false } as const;

export function Field({ label, hint, children }: { label: string; hint?: string; children: ComponentChildren }) {
  return (
    <div class="field">
      <label>
        <span>{label}</span>
        {children}
      </label>
      {hint && <p class="quiet">{hint}</p>}
    </div>
  );
}

/** `choices` has the text for each value. */
export function Options({ choices }: { choices: Record<string, string> }) {
  return (
    <>
      {Object.entries(choices).map(([value, text]) => (
        <option key={value} value={value}>
          {text}
        </option>
      ))}
    </>
  );
}

interface TickProps {
  label: string;
  checked: boolean;
  /** The profile has set it. */
  isFixed?: boolean;
  onChange(checked: boolean): void;
}

export function Tick({ label, checked, isFixed, onChange }: TickProps) {
  return (
    <label class="tick">
      <input
        type="checkbox"
        checked={checked}
        disabled={isFixed}
        onChange={(event) => onChange(event.currentTarget.checked)}
      />
      {label}
      {isFixed && ", as the profile says"}
    </label>
  );
}
