// One line of Markdown as plain text, for lists. The parser is too large for the first page, and a line may be cut anywhere.

const BLOCK_MARKS = /^(?:(?:#{1,6}|>|[-*+](?: \[[ x]\])?|\d{1,3}[.)])\s+)+/;
/** Code and escapes come first, so that nothing in them counts as a mark. */
const INLINE = new RegExp(
  [
    /(?<ticks>`+)(?<code>.+?)(?:\k<ticks>|$)/,
    /\\(?<escaped>[*_`#[\]|])/,
    /(?<!\w)!?\[(?<label>[^\]]+)\]\([^)\s]*(?:\)|$)/,
    // Not within words or paths: snake_case, __init__.py and src/**/*.rs stay.
    /(?<![^\s("])(?<mark>\*{1,3}|_|~~)(?![\s*_./])(?<inner>.*?[^\s/])\k<mark>(?![\w*]|\.\w)/,
    // Half of a pair, whose other half is in another sentence.
    /(?<!\S)\*\*(?=\p{Lu})|(?<=[.!?:])\*\*(?!\S)/u,
  ]
    .map(({ source }) => source)
    .join("|"),
  "gu",
);

function inline(text: string): string {
  return text.replace(INLINE, (...match) => {
    const { code, escaped, label, inner }: Record<string, string | undefined> = match.at(-1);
    return code ?? escaped ?? inline(label ?? inner ?? "");
  });
}

export function plain(line: string): string {
  const cells = /^\|(.*)\|$/.exec(line)?.[1]?.split(" | ");
  return inline(cells?.join(" · ").trim() ?? line.replace(BLOCK_MARKS, ""));
}
