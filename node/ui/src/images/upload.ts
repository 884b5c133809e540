// Puts the images of messages into the store, and reads them back.

import { call, Failure, toBase64, uuid } from "../api/http";

/** Models scale larger images down, and Anthropic refuses them in a conversation that has many. */
const SIDE_MAX = 2000;
const BYTES_MAX = 3_750_000;
/** In base64, this passes a proxy that allows 1 MB. */
const PIECE_BYTES = 512 * 1024;

const keyOf = (name: string) => ({ scope: `image.${name}`, file: "content" });

/** Drawing it anew proves that it is whole, and leaves out where a photo was taken. */
async function encode(file: File): Promise<Blob> {
  const refuse = (why: string): never => {
    throw new Failure(`${file.name} ${why}`, "attach a PNG or JPEG image", "INVALID_ARGUMENT");
  };
  const picture = await createImageBitmap(file).catch(() => refuse("is no image that this browser can read"));
  const scale = Math.min(1, SIDE_MAX / Math.max(picture.width, picture.height));
  const canvas = new OffscreenCanvas(Math.round(picture.width * scale) || 1, Math.round(picture.height * scale) || 1);
  const context = canvas.getContext("2d")!;
  context.imageSmoothingQuality = "high";
  context.drawImage(picture, 0, 0, canvas.width, canvas.height);
  picture.close();
  if (file.type !== "image/jpeg") {
    const exact = await canvas.convertToBlob();
    // Every later request to the model carries it again.
    if (exact.size <= BYTES_MAX / 3) return exact;
  }
  context.globalCompositeOperation = "destination-over";
  context.fillStyle = "white";
  context.fillRect(0, 0, canvas.width, canvas.height);
  const photo = await canvas.convertToBlob({ type: "image/jpeg", quality: 0.85 });
  return photo.size <= BYTES_MAX ? photo : refuse("stays larger than 3.75 MB");
}

/** Returns its name once a majority of the nodes has it. */
export async function upload(file: File): Promise<string> {
  const blob = await encode(file);
  const bytes = new Uint8Array(await blob.arrayBuffer());
  const name = `${uuid()}.${blob.type === "image/png" ? "png" : "jpg"}`;
  for (let offset = 0; offset < bytes.length; offset += PIECE_BYTES) {
    const piece = bytes.subarray(offset, offset + PIECE_BYTES);
    const { length } = await call("UseStore", {
      key: keyOf(name),
      offset,
      total: bytes.length,
      append: toBase64(piece),
    });
    if (length < offset + piece.length) throw new Failure(`the store has not kept ${file.name}`, "attach it again");
  }
  return name;
}

/** A `data:` address. */
export async function download(name: string): Promise<string> {
  let bytes = "";
  for (;;) {
    const { data } = await call("UseStore", { key: keyOf(name), offset: bytes.length, read: PIECE_BYTES });
    if (!data) return `data:image/${name.endsWith("png") ? "png" : "jpeg"};base64,${btoa(bytes)}`;
    bytes += atob(data);
  }
}
