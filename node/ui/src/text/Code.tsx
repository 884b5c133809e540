import { useMemo, useState } from "preact/hooks";
import { revealed } from "../format";
import { Icon } from "../parts/Icon";
import { colour, hasColours, type Piece } from "./colours";
import "../style/code.css";

export function Pieces({ pieces }: { pieces: Piece[] }) {
  return <>{pieces.map(({ text, style }) => (style ? <span class={style}>{text}</span> : text))}</>;
}

const SIGNS: Record<string, string> = { "+": "hljs-addition", "-": "hljs-deletion", "@": "hljs-comment" };

export function CodeBlock({ text, language }: { text: string; language: string }) {
  const isDiff = language === "diff" || language === "patch";
  const ready = Boolean(language) && !isDiff && hasColours();
  const lines = useMemo(() => {
    const lines = revealed(text).split("\n");
    const coloured = isDiff ? lines.map((text) => [{ text, style: SIGNS[text[0]!] ?? "" }]) : colour(lines, language);
    return coloured.map((pieces, at) => [at > 0 && "\n", <Pieces pieces={pieces} />]);
  }, [text, language, ready]);
  return (
    <div class="code-block">
      <pre tabIndex={0}>
        <code>{lines}</code>
      </pre>
      {/* Pages without TLS have no clipboard. */}
      {navigator.clipboard && <Copy text={revealed(text)} />}
    </div>
  );
}

function Copy({ text }: { text: string }) {
  const [copied, setCopied] = useState(false);
  const label = copied ? "Copied" : "Copy";
  return (
    <button
      type="button"
      class="plain"
      title={label}
      aria-label={label}
      onClick={() =>
        navigator.clipboard.writeText(text).then(
          () => setCopied(true),
          () => setCopied(false),
        )
      }
      onBlur={() => setCopied(false)}
    >
      <Icon name={copied ? "check" : "copy"} />
    </button>
  );
}
