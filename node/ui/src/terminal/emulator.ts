// xterm.js as the screen of an attachment.

import { FitAddon } from "@xterm/addon-fit";
import { Unicode11Addon } from "@xterm/addon-unicode11";
import { Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import type { Screen } from "./attachment";

/** The runner's shim answers these. An answer from here too would arrive as typed text. */
function ignoreQueries({ parser }: Terminal): void {
  const queries = [
    { final: "c" },
    { prefix: ">", final: "c" },
    { final: "n" },
    { prefix: "?", final: "n" },
    { prefix: ">", final: "q" },
    { intermediates: "$", final: "p" },
    { prefix: "?", intermediates: "$", final: "p" },
  ];
  for (const query of queries) parser.registerCsiHandler(query, () => true);
  parser.registerDcsHandler({ intermediates: "$", final: "q" }, () => true);
  for (const colour of [4, 10, 11, 12]) parser.registerOscHandler(colour, (data) => data.includes("?"));
}

export function emulator(element: HTMLElement, fontSize: number): { terminal: Terminal; screen: Screen } {
  const style = getComputedStyle(element);
  const terminal = new Terminal({
    allowProposedApi: true,
    fontFamily: style.getPropertyValue("--mono"),
    fontSize,
    lineHeight: 1.15,
    scrollback: 5000,
    minimumContrastRatio: 4.5,
    // Dark in both themes: that is what programs are told when they start.
    theme: { background: style.getPropertyValue("--terminal").trim(), foreground: "#e4e6ee", cursor: "#e4e6ee" },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.loadAddon(new Unicode11Addon());
  terminal.unicode.activeVersion = "11";
  ignoreQueries(terminal);
  terminal.open(element);
  const screen: Screen = {
    wanted: () => {
      const { rows, cols } = fit.proposeDimensions() ?? terminal;
      return { rows: Math.max(2, rows || 24), cols: Math.max(2, cols || 80) };
    },
    // Behind the output that waits, which was written for the old size.
    resize: ({ rows, cols }) => terminal.write("", () => terminal.resize(cols, rows)),
    clear: (tty) => {
      terminal.options.convertEol = !tty;
      terminal.write("\x1bc");
    },
    write: (data, done) => terminal.write(data, done),
  };
  return { terminal, screen };
}
