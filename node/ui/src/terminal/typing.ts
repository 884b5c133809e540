// Typed bytes, kept until the host has them. Pure but for the clock.

const PIECE_BYTES = 32 * 1024;
/** On their way and not confirmed: what a node holds for a program that does not read. */
const UNCONFIRMED_MAX = 256 * 1024;
const KEYS_BYTES_MAX = 1024;

export class Typing {
  private kept = new Uint8Array();
  /** Offset of the first kept byte. */
  private start = 0;
  /** Kept bytes that went out over the present connection. */
  private sent = 0;
  private counted = false;
  /** Since when bytes have been waiting without any being confirmed. */
  private since = 0;

  constructor(readonly id: string) {}

  /** Only for as few bytes as a person types. A program that does not read can hold up more. */
  get awaitsConfirmation(): boolean {
    return this.counted && this.kept.length > 0 && this.kept.length <= KEYS_BYTES_MAX;
  }

  push(bytes: Uint8Array): void {
    if (this.kept.length === 0) this.since = Date.now();
    const all = new Uint8Array(this.kept.length + bytes.length);
    all.set(this.kept);
    all.set(bytes, this.kept.length);
    this.kept = all;
  }

  /** A connection stands, and the host has `taken` bytes if it counts. True if bytes are given up. */
  opened(taken: number | undefined, patience: number): boolean {
    const fits = taken !== undefined && taken >= this.start && taken <= this.start + this.kept.length;
    const isLate = Date.now() - this.since >= patience;
    if (fits) this.taken(taken);
    const lost = this.kept.length > 0 && (!fits || isLate);
    if (lost) this.kept = new Uint8Array();
    [this.start, this.sent, this.counted] = [taken ?? this.start, 0, taken !== undefined];
    return lost;
  }

  taken(offset: number): void {
    const had = Math.min(Math.max(0, offset - this.start), this.kept.length);
    if (had > 0) this.since = Date.now();
    [this.kept, this.start, this.sent] = [this.kept.subarray(had), this.start + had, Math.max(0, this.sent - had)];
  }

  /** The next piece to send; without an offset where nobody counts. */
  next(): { offset?: number; data: Uint8Array } | undefined {
    const data = this.kept.subarray(this.sent, Math.min(this.sent + PIECE_BYTES, UNCONFIRMED_MAX));
    if (data.length === 0) return undefined;
    const offset = this.start + this.sent;
    this.sent += data.length;
    if (this.counted) return { offset, data };
    this.taken(offset + data.length);
    return { data };
  }
}
