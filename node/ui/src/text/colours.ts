// Syntax colours, as pieces of text with a class. No markup is ever made from the code.

import { signal } from "@preact/signals";
import type { RootContent } from "hast";

export interface Piece {
  text: string;
  style: string;
}

/** Some grammars take quadratic time, so generated and minified code stays without colours. */
const LINE_MAX = 1000;
const TEXT_MAX = 200_000;

const grammars = signal<typeof import("./grammars") | undefined>(undefined);
let asked = false;

/** Fetches the grammars at the first call. A component that calls this is drawn again when they have come. */
export function hasColours(): boolean {
  if (!asked) {
    asked = true;
    // Without them the code is still all there.
    import("./grammars").then((module) => (grammars.value = module)).catch(() => {});
  }
  return Boolean(grammars.value);
}

/** The ending of the file's name, or a name such as Makefile. */
export const languageOf = (path: string): string => path.split(/[./]/).at(-1)!;

export function isColourable(lines: string[], language: string): boolean {
  const isKnown = Boolean(grammars.peek()?.lowlight.registered(language.toLowerCase()));
  return isKnown && lines.join("\n").length <= TEXT_MAX && lines.every((line) => line.length <= LINE_MAX);
}

export function colour(lines: string[], language: string): Piece[][] {
  if (!isColourable(lines, language)) return lines.map((text) => [{ text, style: "" }]);
  const [lowlight, text, name] = [grammars.peek()!.lowlight, lines.join("\n"), language.toLowerCase()];
  const coloured: Piece[][] = [[]];
  const walk = (node: RootContent, style: string): void => {
    if (node.type === "element") {
      const own = (node.properties.className as string[]).find((name) => name.startsWith("hljs-"));
      for (const child of node.children) walk(child, own ?? style);
    } else if (node.type === "text") {
      node.value.split("\n").forEach((text, at) => {
        if (at > 0) coloured.push([]);
        if (text) coloured.at(-1)!.push({ text, style });
      });
    }
  };
  for (const node of lowlight.highlight(name, text).children) walk(node, "");
  return coloured;
}
