import type { Terminal as Xterm } from "@xterm/xterm";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { sentence } from "../format";
import { visible } from "../state/live";
import { narrow } from "../state/screen";
import { Attachment, type Status } from "./attachment";
import { emulator } from "./emulator";
import "../style/terminal.css";

/** Label, name, and the bytes; an arrow has only its last one. */
const KEYS = [
  ["Esc", "Esc", "\x1b"],
  ["Tab", "Tab", "\t"],
  ["⇧Tab", "Shift Tab", "\x1b[Z"],
  ["←", "Left", "D"],
  ["↓", "Down", "B"],
  ["↑", "Up", "A"],
  ["→", "Right", "C"],
  ["↵", "Enter", "\r"],
] as const;

export function Terminal({ runner, live }: { runner: string; live: boolean }) {
  const box = useRef<HTMLDivElement>(null);
  const footer = useRef<HTMLDivElement>(null);
  const parts = useRef<{ terminal: Xterm; attachment: Attachment } | undefined>(undefined);
  const [status, setStatus] = useState<Status>({ phase: "connecting", text: "Connecting…" });
  const [control, setControl] = useState(false);
  const holdsControl = useRef(false);
  holdsControl.current = control;

  useLayoutEffect(() => {
    const { terminal, screen } = emulator(box.current!, narrow.value ? 12 : 13);
    const attachment = new Attachment(runner, screen, setStatus);
    parts.current = { terminal, attachment };
    // Tests read the cells from here.
    Object.assign(box.current!, { terminal });
    terminal.onData((text) => {
      if (holdsControl.current && text.length === 1) {
        text = /[ @-_a-z]/.test(text) ? String.fromCharCode(text.charCodeAt(0) & 0x1f) : text;
        setControl((holdsControl.current = false));
      }
      // A pipe has no terminal that would turn Enter into a line end.
      if (terminal.options.convertEol) text = text.replaceAll("\r", "\n");
      attachment.type(new TextEncoder().encode(text));
    });
    terminal.onBinary((text) => attachment.type(Uint8Array.from(text, (character) => character.charCodeAt(0))));
    terminal.attachCustomKeyEventHandler((event) => {
      if (!event.ctrlKey || event.key !== "]") return true;
      footer.current?.focus();
      return false;
    });
    let timer: number | undefined;
    const observer = new ResizeObserver(() => {
      clearTimeout(timer);
      timer = setTimeout(() => attachment.fit(), 80);
    });
    observer.observe(box.current!);
    return () => {
      observer.disconnect();
      clearTimeout(timer);
      attachment.close();
      terminal.dispose();
    };
  }, [runner]);

  // A tab in the background must not keep the keyboard from others.
  useEffect(() => {
    const { attachment } = parts.current!;
    if (visible.value) attachment.connect();
    return () => attachment.close();
  }, [runner, visible.value]);

  // After a move or a restart the same runner has a new terminal.
  const isOver = status.phase === "ended" || status.phase === "refused";
  useEffect(() => {
    if (!isOver || !live || !visible.value) return;
    const timer = setTimeout(() => parts.current!.attachment.connect(), 1500);
    return () => clearTimeout(timer);
  }, [isOver, live, status]);

  const press = (bytes: string) => {
    const { terminal } = parts.current!;
    const arrow = control ? "\x1b[1;5" : terminal.modes.applicationCursorKeysMode ? "\x1bO" : "\x1b[";
    setControl((holdsControl.current = false));
    terminal.input(/^[A-D]$/.test(bytes) ? arrow + bytes : bytes);
  };
  return (
    <div class={`terminal-frame ${status.fitted ? "fitted" : ""}`} data-phase={status.phase}>
      <div class="terminal-box">
        <div class="screen" ref={box} />
      </div>
      <div class="terminal-status" ref={footer} tabIndex={-1}>
        <span role="status">
          {status.phase === "driving"
            ? !status.warning &&
              (narrow.value ? "Tap the terminal to type." : "Click the terminal to type. Ctrl+] leaves it.")
            : sentence(status.text)}{" "}
          {status.warning}
        </span>
        {status.phase === "watching" && live && (
          <button onClick={() => parts.current!.attachment.takeOver()}>Take the keyboard</button>
        )}
      </div>
      {/* A press must leave the focus in the terminal, or the telephone's keyboard would close. */}
      <div
        class="terminal-keys"
        role="group"
        aria-label="Terminal keys"
        onMouseDown={(event) => event.preventDefault()}
      >
        <button aria-pressed={control} onClick={() => (setControl(!control), parts.current!.terminal.focus())}>
          Ctrl
        </button>
        {KEYS.map(([label, name, bytes]) => (
          <button key={name} aria-label={name} onClick={() => press(bytes)}>
            {label}
          </button>
        ))}
      </div>
    </div>
  );
}
