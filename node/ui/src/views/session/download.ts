// Reads the bytes of a change: its whole patch, or one side of a file.

import { call, Failure, fromBase64, type Sparse } from "../../api/http";
import type { GetDiffRequest } from "../../api/types";
import { bytes } from "../../format";

const PATCH_BYTES_MAX = 64e6;

/** Absent if it is longer than `bytesMax`. */
export async function readBytes(request: Sparse<GetDiffRequest>, bytesMax: number): Promise<BlobPart[] | undefined> {
  const pieces: BlobPart[] = [];
  let storedAt: number | undefined;
  for (let offset = 0; offset <= bytesMax;) {
    const answer = await call("GetDiff", { ...request, offset, fresh: request.fresh && offset === 0 });
    if ((storedAt ??= answer.stored_at_unix_ms) !== answer.stored_at_unix_ms)
      throw new Failure("the files have changed during the download", "try again", "ABORTED");
    const piece = fromBase64(answer.data);
    pieces.push(piece as BlobPart);
    offset += piece.length;
    if (!answer.truncated) return offset <= bytesMax ? pieces : undefined;
  }
  return undefined;
}

export async function downloadPatch(session: string, name: string): Promise<void> {
  const pieces = await readBytes({ session, fresh: true, download: "DIFF_DOWNLOAD_PATCH" }, PATCH_BYTES_MAX);
  if (!pieces)
    throw new Failure(
      `the patch is larger than ${bytes(PATCH_BYTES_MAX)}`,
      `run \`stratavore pull ${name}\``,
      "ABORTED",
    );
  const patch = new Blob(pieces, { type: "application/octet-stream" });
  if (patch.size === 0) throw new Failure("no changes are stored", "try again when the turn has ended", "NOT_FOUND");
  const href = URL.createObjectURL(patch);
  Object.assign(document.createElement("a"), { href, download: `${name}.patch` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
