// The levels of isolation, in the page's words.

import type { RunnerSpec } from "../../api/types";

export const ISOLATIONS: Record<string, string> = {
  PROCESS: "None",
  USER: "Your own Unix account",
  SANDBOX: "A sandbox",
  CONTAINER: "A container",
};

export const ISOLATION_HINTS: Record<string, string> = {
  PROCESS: "It runs as the host agent's user.",
  USER: "Other people's sessions cannot read its files.",
  SANDBOX: "It has files and a network of its own.",
  CONTAINER: "A sandbox in the project's image or devcontainer.",
};

export const levelOf = (isolation: string): string =>
  isolation.replace("ISOLATION_", "").replace("UNSPECIFIED", "PROCESS");
export const isolationOf = (level?: string) => (level ? (`ISOLATION_${level}` as RunnerSpec["isolation"]) : undefined);
export const isSandboxed = (level: string): boolean => level === "SANDBOX" || level === "CONTAINER";
