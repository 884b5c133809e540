// Keeps a runner's terminal on a screen, over connections that break: output goes on at its byte, and input arrives once.

import { Failure, fromBase64, request, toBase64, uuid } from "../api/http";
import { open, type Stream } from "../api/stream";
import type { WindowSize } from "../api/types";
import { poll } from "./polled";
import { Typing } from "./typing";

/** Output that the screen has not drawn yet. With more, a snapshot is quicker than catching up. */
const BACKLOG_MAX = 2 << 20;
/** Keys that are older when the connection is back might answer a question that the person has never seen. */
const TYPING_PATIENCE_MS = 10_000;
/** A node that confirms no key for so long counts as frozen. Its heartbeats would show that only much later. */
const CONFIRMATION_MS = 3000;
/** Attempts in a row that bring nothing at all, before the next way is tried. */
const SILENCES_MAX = 2;
const WAYS = ["websocket", "events", "polling"] as const;
type Way = (typeof WAYS)[number];

/** The way that has worked last. */
let goodWay: Way = "websocket";

export interface Response {
  ready?: { epoch?: object; driver: boolean; driver_name: string; tty: boolean; size?: WindowSize; taken?: number };
  snapshot?: { data: string; offset: number; size?: WindowSize; scrollback: string };
  output?: { data: string; offset: number };
  exit?: { exit?: { code?: number; reason: string } };
  driver?: { driver: boolean; driver_name: string };
  taken?: { offset: number };
}

export interface Screen {
  /** The size that fits the window. */
  wanted(): WindowSize;
  resize(size: WindowSize): void;
  clear(tty: boolean): void;
  write(data: Uint8Array | string, done?: () => void): void;
}

export interface Status {
  phase: "connecting" | "driving" | "watching" | "ended" | "refused";
  text: string;
  /** The terminal has the size of this window. */
  fitted?: boolean;
  /** Something that was lost, or is limited. */
  warning?: string;
}

export class Attachment {
  private stream?: Stream;
  private way = goodWay;
  private timer?: number;
  private failures = 0;
  private silences = 0;
  private epoch?: object;
  /** Of the next byte of output. */
  private next?: number;
  /** A snapshot comes in pieces that have the same offset. */
  private drawing?: number;
  private backlog = 0;
  private tty = true;
  private drives = false;
  /** Somebody else had the keyboard: it is taken only when the person asks for it. */
  private observes = false;
  private typing = new Typing(uuid());
  private warning?: string;
  private watchdog?: number;
  /** It had the keyboard when the connection broke, so keys wait for the next one. */
  private isInterrupted = false;

  constructor(
    private readonly runner: string,
    private readonly screen: Screen,
    private readonly report: (status: Status) => void,
  ) {}

  /** Also after `close`, which lets others type meanwhile. */
  connect(steal = false): void {
    this.close();
    this.tell("connecting", this.failures > 1 ? "The connection is lost. Trying again…" : "Connecting…");
    const size = this.screen.wanted();
    const wish = {
      runner: this.runner,
      epoch: this.epoch,
      steal,
      observe: this.observes,
      size,
      from_offset: this.next,
      input_id: this.typing.id,
      scrollback: this.next === undefined,
    };
    const listener = {
      message: (response: Response) => this.take(response),
      closed: (heard: boolean, failure?: Failure) => this.broken(heard, failure),
    };
    this.stream =
      this.way === "polling" ? poll(this.runner, listener) : open(this.way, "Attach", { open: wish }, listener);
  }

  close(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.stopWatching();
    this.stream?.close();
    this.stream = undefined;
    this.drives = false;
  }

  /** Takes the keyboard from whoever has it. */
  takeOver(): void {
    // An input that the host knows already is taken for one that reconnects, and replaces nobody.
    [this.next, this.observes, this.typing] = [undefined, false, new Typing(uuid())];
    this.connect(true);
  }

  type(bytes: Uint8Array): void {
    if (!this.drives && !this.isInterrupted) return;
    this.typing.push(bytes);
    if (!this.drives) return;
    this.flush();
    if (this.typing.awaitsConfirmation) this.watchdog ??= setTimeout(() => this.broken(true), CONFIRMATION_MS);
  }

  private stopWatching(): void {
    clearTimeout(this.watchdog);
    this.watchdog = undefined;
  }

  fit(): void {
    if (!this.drives || this.way === "polling") return;
    const size = this.screen.wanted();
    this.screen.resize(size);
    this.stream?.send({ resize: size });
  }

  private flush(): void {
    for (let piece; (piece = this.typing.next());) {
      const data = toBase64(piece.data);
      this.stream?.send(piece.offset === undefined ? { input: data } : { typed: { offset: piece.offset, data } });
    }
  }

  private tell(phase: Status["phase"], text: string): void {
    const limited =
      this.way === "polling" ? "A proxy holds streams back: this is plain text, twice a second." : undefined;
    this.report({
      phase,
      text,
      fitted: this.drives && this.way !== "polling",
      warning: this.warning ?? (phase === "connecting" ? undefined : limited),
    });
  }

  private take({ ready, snapshot, output, exit, driver, taken }: Response): void {
    const drawing = this.drawing;
    this.drawing = undefined;
    this.stopWatching();
    if (ready) {
      this.isInterrupted = false;
      [goodWay, this.failures, this.epoch] = [this.way, 0, ready.epoch ?? this.epoch];
      this.tty = ready.tty;
      if (this.next === undefined) {
        this.screen.clear(ready.tty);
        // Pipes have no snapshot, so what came before is read from the log. One that has ended, and has no driver, sends it unasked.
        if (!ready.tty && (ready.driver || ready.driver_name)) {
          this.next = 0;
          return this.connect();
        }
      }
      if (this.typing.opened(ready.taken, ready.driver ? TYPING_PATIENCE_MS : 0))
        this.warning = "The last keys that you typed may not have arrived.";
      if (!ready.driver) this.screen.resize(ready.size ?? this.screen.wanted());
      this.seat(ready.driver, ready.driver_name);
      this.fit();
      this.flush();
    } else if (snapshot) {
      if (drawing !== snapshot.offset) this.begin(snapshot);
      this.next = this.drawing = snapshot.offset;
      this.show(fromBase64(snapshot.data));
    } else if (output) {
      const data = fromBase64(output.data);
      const shown = Math.max(0, (this.next ?? 0) - output.offset);
      this.next = Math.max(this.next ?? 0, output.offset + data.length);
      this.show(data.subarray(shown));
    } else if (driver) {
      this.seat(driver.driver, driver.driver_name);
    } else if (taken) {
      this.typing.taken(taken.offset);
      if (this.warning) {
        this.warning = undefined;
        if (this.drives) this.tell("driving", "");
      }
      this.flush();
    } else if (exit) {
      const { code, reason = "" } = exit.exit ?? {};
      this.close();
      // The next start has other offsets.
      [this.epoch, this.next, this.typing] = [undefined, undefined, new Typing(uuid())];
      this.tell(
        "ended",
        `The program has ended${code !== undefined ? ` with code ${code}` : reason && ` (${reason.replaceAll("_", " ")})`}.`,
      );
    }
  }

  private begin({ size, scrollback }: NonNullable<Response["snapshot"]>): void {
    if (size) this.screen.resize(size);
    if (!scrollback || !size) return;
    this.screen.write(fromBase64(scrollback));
    // Pushes its last lines off the screen, which the snapshot erases.
    this.screen.write("\n".repeat(size.rows - 1));
  }

  private seat(drives: boolean, name: string): void {
    [this.drives, this.observes] = [drives, !drives && name !== ""];
    if (drives) this.tell("driving", "");
    else this.tell("watching", name ? `${name.replace(/^user\//, "")} has the keyboard; you watch.` : "You watch.");
  }

  private show(data: Uint8Array): void {
    this.backlog += data.length;
    this.screen.write(data, () => {
      this.backlog -= data.length;
    });
    if (this.backlog > BACKLOG_MAX && this.drawing === undefined) {
      this.close();
      if (this.tty) this.next = undefined;
      this.connectWhenDrawn();
    }
  }

  private connectWhenDrawn(): void {
    this.timer = setTimeout(() => (this.backlog > 0 ? this.connectWhenDrawn() : this.connect()), 50);
  }

  private broken(heard: boolean, failure?: Failure): void {
    this.isInterrupted = (this.isInterrupted || this.drives) && (!failure || failure.passing);
    this.close();
    if (failure?.reason === "driver_taken" && !this.observes) {
      this.observes = true;
      return this.connect();
    }
    if (failure && !failure.passing && this.epoch) {
      // That start is over, and the runner may have another by now.
      [this.epoch, this.next] = [undefined, undefined];
    } else if (failure && !failure.passing) {
      return this.tell("refused", failure.message);
    }
    this.tell("connecting", failure?.message ?? "The connection is lost. Trying again…");
    const timer = (this.timer = setTimeout(
      async () => {
        // Only if plain requests get through is it the way's fault, and not an outage.
        const answers =
          !heard &&
          !failure &&
          (await request("whoami").then(
            () => true,
            () => false,
          ));
        if (this.timer !== timer) return;
        this.silences = answers ? this.silences + 1 : 0;
        if (this.silences === SILENCES_MAX)
          [this.way, this.silences] = [WAYS[(WAYS.indexOf(this.way) + 1) % WAYS.length]!, 0];
        this.connect();
      },
      Math.min(2000, 50 * 2 ** this.failures++),
    ));
  }
}
