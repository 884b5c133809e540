// Markdown as elements. `marked` only parses, so HTML in the text stays text, and no image is fetched.

import { Lexer, type MarkedToken, type Token, type Tokens } from "marked";
import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { revealed } from "../format";
import { Icon } from "../parts/Icon";
import { CodeBlock } from "./Code";

const DEPTH_MAX = 40;

/** Only a single entity at a time reaches the parser. */
const decoded = (text: string): string =>
  text.replace(
    /&#?\w{1,32};/g,
    (entity) => new DOMParser().parseFromString(`<p>${entity}`, "text/html").body.textContent,
  );

function link(href: string, children: ComponentChildren): ComponentChildren {
  // Models link to files of their tree, which a browser cannot open.
  if (!/^(https?:\/\/|mailto:)/i.test(href)) return <span title={href}>{children}</span>;
  return (
    <a href={href} title={href} target="_blank" rel="noopener noreferrer">
      {children}
    </a>
  );
}

const codeBlock = ({ text, lang = "" }: Tokens.Code) => <CodeBlock text={text} language={lang.split(/\s/)[0]!} />;

function table({ header, rows }: Tokens.Table, inner: (tokens: Token[]) => ComponentChildren): ComponentChildren {
  const cell = ({ header, text, align, tokens }: Tokens.TableCell) => {
    const Cell = header && text ? "th" : "td";
    return <Cell style={{ textAlign: align ?? "left" }}>{inner(tokens)}</Cell>;
  };
  return (
    <div class="wide" tabIndex={0}>
      <table>
        <thead>
          <tr>{header.map(cell)}</tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr>{row.map(cell)}</tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function element(token: MarkedToken, depth: number): ComponentChildren {
  if (depth > DEPTH_MAX) return token.raw;
  const inner = (tokens: Token[]) => tokens.map((token) => element(token as MarkedToken, depth + 1));
  switch (token.type) {
    case "space":
    case "def":
      return null;
    case "paragraph":
      return <p>{inner(token.tokens)}</p>;
    case "heading":
      // All are one level below that of their turn, whichever levels the model skips.
      return token.text && <h3 class={`depth-${token.depth}`}>{inner(token.tokens)}</h3>;
    case "code":
      return codeBlock(token);
    case "blockquote":
      return <blockquote>{inner(token.tokens)}</blockquote>;
    case "list":
      return token.ordered ? <ol start={token.start || 0}>{inner(token.items)}</ol> : <ul>{inner(token.items)}</ul>;
    case "list_item":
      return <li class={token.task ? "task" : undefined}>{inner(token.tokens)}</li>;
    case "checkbox":
      return (
        <span class={`box ${token.checked ? "done" : ""}`} role="img" aria-label={token.checked ? "Done" : "To do"}>
          {token.checked && <Icon name="check" />}
        </span>
      );
    case "table":
      return table(token, inner);
    case "hr":
      return <hr />;
    case "br":
      return <br />;
    case "strong":
      return <strong>{inner(token.tokens)}</strong>;
    case "em":
      return <em>{inner(token.tokens)}</em>;
    case "del":
      return <del>{inner(token.tokens)}</del>;
    case "codespan":
      return <code>{revealed(token.text)}</code>;
    case "link":
      return link(token.href, token.text ? inner(token.tokens) : token.href);
    case "image":
      return link(token.href, `[image: ${token.text || token.href}]`);
    case "escape":
      return token.text;
    case "text":
      return token.tokens ? inner(token.tokens) : decoded(token.text);
    case "html":
      return token.block ? <p class="words">{token.raw.trimEnd()}</p> : token.raw;
  }
}

/** What a person has typed keeps every character, such as those of `__init__`. Only fenced code is set apart. */
function typed(tokens: Token[]): ComponentChildren {
  const parts: (string | Tokens.Code)[] = [""];
  for (const token of tokens as MarkedToken[]) {
    if (token.type === "code" && token.codeBlockStyle !== "indented") parts.push(token, "");
    else parts.push((parts.pop() as string) + token.raw);
  }
  return parts.map((part) =>
    typeof part !== "string" ? codeBlock(part) : part.trim() && <p class="words">{part.replace(/^\n+|\n+$/g, "")}</p>,
  );
}

export function Markdown({ text, isTyped }: { text: string; isTyped?: boolean }) {
  const elements = useMemo(() => {
    const plain = <p class="words">{text}</p>;
    if (isTyped && !text.includes("```")) return plain;
    try {
      const tokens = new Lexer({ gfm: true, breaks: true }).lex(text);
      return isTyped ? typed(tokens) : tokens.map((token) => element(token as MarkedToken, 0));
    } catch {
      // Thousands of nested quotes exhaust the parser's stack.
      return plain;
    }
  }, [text, isTyped]);
  return <div class="markdown">{elements}</div>;
}
