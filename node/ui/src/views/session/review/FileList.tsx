import { Fragment } from "preact";
import { Sums } from "../../../diff/Lines";
import { fileName } from "../../../format";
import { Icon } from "../../../parts/Icon";
import { narrow } from "../../../state/screen";
import { CommentCount, type Reviewed } from "./FileDiff";

const folderOf = (path = ""): string => path.slice(0, path.lastIndexOf("/") + 1);

/** The changed files by folder. A press leads to the file. */
export function FileList({ files }: { files: Reviewed[] }) {
  const show = ({ anchor, setOpen }: Reviewed) => {
    setOpen(true);
    requestAnimationFrame(() => {
      const element = document.getElementById(anchor);
      element?.scrollIntoView();
      element?.querySelector("button")?.focus({ preventScroll: true });
    });
  };
  const sorted = files.toSorted((a, b) => folderOf(a.file.path).localeCompare(folderOf(b.file.path)));
  return (
    <details class="card files" open={!narrow.value}>
      <summary>
        <Icon name="fold" />
        <strong>Files</strong>
        <span class="quiet">
          {files.filter(({ isViewed }) => isViewed).length} of {files.length} viewed
        </span>
      </summary>
      {sorted.map((it, at) => {
        const folder = folderOf(it.file.path);
        return (
          <Fragment key={it.anchor}>
            {folder !== folderOf(sorted[at - 1]?.file.path) && (
              <p class="line quiet" title={folder}>
                {fileName(folder)}
              </p>
            )}
            <button class={folder ? "within" : undefined} title={it.file.path} onClick={() => show(it)}>
              <span class="line">{fileName(it.file.path.slice(folder.length))}</span>
              <CommentCount number={it.placed.length} />
              {it.isViewed ? (
                <span class="viewed" role="img" aria-label="Viewed">
                  <Icon name="check" />
                </span>
              ) : (
                <Sums {...it.file} />
              )}
            </button>
          </Fragment>
        );
      })}
    </details>
  );
}
