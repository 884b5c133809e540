// A changed image, before and after. Inside an `img` element, an SVG file can neither run scripts nor load anything.

import { useEffect, useState } from "preact/hooks";
import { Failure } from "../../../api/http";
import { bytes } from "../../../format";
import { Problem } from "../../../parts/small";
import { readBytes } from "../download";
import type { Range } from "./files";

const BYTES_MAX = 10e6;
const TYPES: Record<string, string> = {
  png: "png",
  jpg: "jpeg",
  jpeg: "jpeg",
  gif: "gif",
  webp: "webp",
  avif: "avif",
  ico: "x-icon",
  svg: "svg+xml",
};

const typeOf = (path: string): string | undefined => {
  const extension = path.split(".").at(-1)!.toLowerCase();
  return Object.hasOwn(TYPES, extension) ? TYPES[extension] : undefined;
};

export const isImage = (path: string): boolean => Boolean(typeOf(path));

interface Props extends Range {
  path: string;
}

/** Unlike a `blob:` address, a `data:` address does not have this page's origin when it is opened in a tab. */
const addressOf = (blob: Blob): Promise<string> =>
  new Promise((done, fail) => {
    const reader = Object.assign(new FileReader(), { onload: () => done(String(reader.result)), onerror: fail });
    reader.readAsDataURL(blob);
  });

export function ImageDiff({ notes, ...file }: Props & { notes: string[] }) {
  return (
    <div class="image-diff">
      {!notes.includes("new") && <Side {...file} label="Before" />}
      {!notes.includes("deleted") && <Side {...file} label="After" />}
    </div>
  );
}

function Side({ label, ...file }: Props & { label: "Before" | "After" }) {
  const [shown, show] = useState<{ source?: string; note?: string; failure?: Failure }>({ note: "Loading…" });
  useEffect(() => {
    const read = async () => {
      const download = label === "Before" ? "DIFF_DOWNLOAD_BEFORE" : "DIFF_DOWNLOAD_AFTER";
      const pieces = await readBytes({ ...file, download }, BYTES_MAX);
      if (!pieces) return { note: `It is larger than ${bytes(BYTES_MAX)}.` };
      return { source: await addressOf(new Blob(pieces, { type: `image/${typeOf(file.path)}` })) };
    };
    read().then(show, (error) => show({ failure: Failure.of(error) }));
  }, []);
  return (
    <figure>
      <figcaption class="quiet">{label}</figcaption>
      {shown.source && (
        <img
          src={shown.source}
          alt={`${label} the change`}
          onError={() => show({ note: "This browser cannot show it as an image." })}
        />
      )}
      {shown.note && <p class="quiet">{shown.note}</p>}
      <Problem failure={shown.failure} />
    </figure>
  );
}
