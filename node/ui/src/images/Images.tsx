import { useEffect, useRef, useState } from "preact/hooks";
import { Failure } from "../api/http";
import { Dialog } from "../parts/Dialog";
import { Icon } from "../parts/Icon";
import { Problem } from "../parts/small";
import type { Kept } from "../state/kept";
import { download, upload } from "./upload";
import "../style/images.css";

const COUNT_MAX = 20;

export const needsChat = (): Failure =>
  new Failure("a program in its own terminal takes no images from here", "use a chat or a task", "INVALID_ARGUMENT");

/** Takes the files that are pasted into a field, dropped on it or chosen, and keeps their names in `draft`. */
export function useImages(draft: Kept<string[]>, takesImages: boolean) {
  const [uploads, setUploads] = useState(0);
  const [failure, setFailure] = useState<Failure>();
  const add = async (files: File[]) => {
    setFailure(undefined);
    setUploads((count) => count + 1);
    try {
      if (!takesImages) throw needsChat();
      if (draft.read().length + files.length > COUNT_MAX)
        throw new Failure(`a message has at most ${COUNT_MAX} images`, "attach fewer", "INVALID_ARGUMENT");
      for (const file of files)
        await upload(file).then(
          (name) => draft.change((names) => [...names, name]),
          (error) => setFailure(Failure.of(error)),
        );
    } catch (error) {
      setFailure(Failure.of(error));
    }
    setUploads((count) => count - 1);
  };
  const handlers = {
    // Office programs copy both text and a picture of it, so the text is pasted as usual.
    onPaste: ({ clipboardData }: ClipboardEvent) => void (clipboardData?.files.length && add([...clipboardData.files])),
    onDragOver: (event: DragEvent) => void (event.dataTransfer?.types.includes("Files") && event.preventDefault()),
    onDrop: (event: DragEvent) => {
      if (!event.dataTransfer?.files.length) return;
      event.preventDefault();
      add([...event.dataTransfer.files]);
    },
  };
  const remove = (gone: string[]) => draft.change((names) => names.filter((name) => !gone.includes(name)));
  return { names: draft.read(), isBusy: uploads > 0, failure, add, remove, handlers };
}

type Draft = ReturnType<typeof useImages>;

export function AttachButton({ add }: Draft) {
  const input = useRef<HTMLInputElement>(null);
  const take = () => {
    add([...input.current!.files!]);
    input.current!.value = "";
  };
  return (
    <>
      <button
        type="button"
        class="attach"
        title="Attach an image, or paste one"
        aria-label="Attach an image"
        onClick={() => input.current!.click()}
      >
        <Icon name="image" />
      </button>
      <input ref={input} type="file" accept="image/*" multiple hidden onChange={take} />
    </>
  );
}

export function DraftImages({ names, isBusy, failure, remove }: Draft) {
  return (
    <>
      <Images names={names} remove={(name) => remove([name])} />
      {isBusy && (
        <p class="quiet" role="status">
          Storing the image…
        </p>
      )}
      <Problem failure={failure} />
    </>
  );
}

export function Images({ names, remove }: { names: string[]; remove?(name: string): void }) {
  if (names.length === 0) return null;
  return (
    <ul class="images">
      {names.slice(0, COUNT_MAX).map((name, at) => (
        <li key={name}>
          <Thumbnail name={name} label={`Image ${at + 1}`} />
          {remove && (
            <button type="button" class="plain" aria-label={`Remove image ${at + 1}`} onClick={() => remove(name)}>
              <Icon name="cross" />
            </button>
          )}
        </li>
      ))}
    </ul>
  );
}

function Thumbnail({ name, label }: { name: string; label: string }) {
  const [source, setSource] = useState<string>();
  const [isMissing, setMissing] = useState(false);
  const [isOpen, setOpen] = useState(false);
  useEffect(() => void download(name).then(setSource, () => setMissing(true)), [name]);
  if (isMissing) return <span class="quiet">{label} cannot be loaded. Images are kept for 30 days.</span>;
  if (!source) return <span class="quiet">{label}…</span>;
  return (
    <>
      <button type="button" class="thumbnail" onClick={() => setOpen(true)}>
        <img src={source} alt={label} onError={() => setMissing(true)} />
      </button>
      {isOpen && (
        <Dialog title={label} wide onClose={() => setOpen(false)}>
          <img src={source} alt="" />
          <div class="buttons">
            <button type="button" onClick={() => setOpen(false)}>
              Close
            </button>
          </div>
        </Dialog>
      )}
    </>
  );
}
