// What a person has written and not sent yet. It outlives a reload, and all their tabs share it.

import { signal, type Signal } from "@preact/signals";
import { refusal } from "../api/http";
import { me } from "./me";
import { forget, store, stored } from "./storage";

/** The browser has refused to store something. */
export const isUnkept = signal(false);

const texts = new Map<string, Signal<string>>();
const prefix = (): string => `kept.${me.peek()?.name}/`;

const readAgain = () => texts.forEach((text, name) => (text.value = stored(name) ?? ""));
addEventListener("storage", readAgain);

// A removed device may be in other hands. One whose sign-in has only expired keeps the drafts.
refusal.subscribe((failure) => {
  if (failure?.reason !== "device_removed") return;
  forget("kept.");
  readAgain();
});

export interface Kept<T> {
  read(): T;
  change(how: (value: T) => T): void;
}

/** `empty` takes no room in the storage. A component that reads it is drawn again when it changes. */
export function kept<T>(what: string, empty: T): Kept<T> {
  const name = prefix() + what;
  if (!texts.has(name)) texts.set(name, signal(stored(name) ?? ""));
  const text = texts.get(name)!;
  const read = (): T => (text.value ? JSON.parse(text.value) : empty);
  const change = (how: (value: T) => T) => {
    const json = JSON.stringify(how(read()));
    text.value = json === JSON.stringify(empty) ? "" : json;
    isUnkept.value = !store(name, text.value);
  };
  return { read, change };
}

export const forgetKept = (): void => forget(prefix());
