// The window: its width, its colours, and what a telephone's keyboard leaves of its height.

import { computed, effect, signal } from "@preact/signals";
import { store, stored } from "./storage";

function media(query: string) {
  const list = matchMedia(query);
  const matches = signal(list.matches);
  list.addEventListener("change", () => (matches.value = list.matches));
  return matches;
}

/** The same width as in the style sheets. */
export const narrow = media("(max-width: 760px)");
/** Wide enough for the conversation beside the diff. */
export const roomy = media("(min-width: 1200px)");
export const touched = media("(pointer: coarse)");
const prefersDark = media("(prefers-color-scheme: dark)");
const chosen = signal(stored("theme") ?? "");
export const dark = computed(() => (chosen.value ? chosen.value === "dark" : prefersDark.value));

/** Choosing what the system has means following the system again. */
export function toggleTheme(): void {
  chosen.value = dark.value !== prefersDark.value ? "" : dark.value ? "light" : "dark";
  store("theme", chosen.value);
}

effect(() => void (document.documentElement.dataset.theme = dark.value ? "dark" : "light"));

// Safari lays its keyboard over the page instead of making the page smaller.
visualViewport?.addEventListener("resize", () => {
  const { height, scale } = visualViewport!;
  document.documentElement.style.setProperty("--height", `${Math.round(height * scale)}px`);
  if (scale === 1) scrollTo(0, 0);
});
