import { computed, signal } from "@preact/signals";
import { narrow } from "../../../state/screen";
import { store, stored } from "../../../state/storage";

const prefersSplit = signal(stored("split") === "yes");
/** A telephone has no room for two sides. */
export const isSplit = computed(() => prefersSplit.value && !narrow.value);

export function Layouts() {
  const choose = (split: boolean) => ((prefersSplit.value = split), store("split", split ? "yes" : ""));
  return (
    <div class="switch wide-only" role="group" aria-label="Layout">
      {[false, true].map((split) => (
        <button aria-pressed={prefersSplit.value === split} onClick={() => choose(split)}>
          {split ? "Side by side" : "Unified"}
        </button>
      ))}
    </div>
  );
}
