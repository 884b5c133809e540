// The way to the identity provider.

import { signal } from "@preact/signals";
import { request } from "../api/http";
import { store, stored } from "./storage";

interface Provider {
  issuer: string;
  url: string;
}

/** Set if this address offers single sign-on. */
export const provider = signal<Provider | undefined>(undefined);

export async function findProvider(): Promise<void> {
  provider.value = (await request<{ provider?: Provider }>("sign-on").catch(() => undefined))?.provider;
}

/** It leads back to where the person is. */
export const signInAddress = (): string =>
  `${provider.value?.url}?to=${encodeURIComponent(location.hash.startsWith("#/") ? location.hash.slice(2) : "")}`;

/** After signing out, and after an attempt that has not worked, the page waits for a press. Returns whether that is stored. */
export const setWaitsForPress = (waits: boolean): boolean => store("waits", waits ? "yes" : "");

export function signInAtOnce(): void {
  if (provider.value && !stored("waits") && setWaitsForPress(true)) location.replace(signInAddress());
}
