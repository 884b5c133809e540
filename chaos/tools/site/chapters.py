"""Writes the sources of the manual's site into a directory. Usage, at the top of the repository: chapters.py DIR

Pages keep their paths, so the links between them hold. Any other file or folder that a page links to becomes a page
below files/. The table of contents is made from the tables of docs/README.md.
"""

import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

FRONT = Path("README.md")
INDEX = Path("docs/README.md")
IMAGES = {".gif", ".jpg", ".png", ".svg", ".webp"}

# The first four alternatives consume the text in which links and tags mean nothing.
MARKUP = re.compile(
    r"""
      ^[ ]*(?P<fence>`{3,}) .*? ^[ ]*(?P=fence)
    | (?P<ticks>`+) .+? (?P=ticks)
    | <!-- .*? -->
    | \\.
    | \]\( (?P<file>[^)\#:\s]+) (?P<anchor>\#[^)\s]*)? \)
    | (?P<tag></?[A-Za-z][A-Za-z0-9-]* (\s[^<>]*)? /?>)
    """,
    re.DOTALL | re.MULTILINE | re.VERBOSE,
)


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def place_in_site(path: Path) -> Path:
    if path.suffix == ".md" or path.suffix in IMAGES:
        return path
    # Many web servers hide a folder like .github.
    return Path("files", f"{path}.md".lstrip("."))


def code_block(file: Path) -> str:
    text = read(file).rstrip()
    fence = "```" + max(re.findall("`+", text), default="")
    return f"{fence}{file.suffix[1:] or 'text'}\n{text}\n{fence}\n"


def listing(path: Path) -> str:
    """Returns the page that shows a file, or the files of a folder and the names of its folders."""
    if path.is_file():
        return f"# `{path}`\n\n{code_block(path)}"
    entries = sorted(path.iterdir())
    folders = [f"- `{entry.name}/`\n" for entry in entries if entry.is_dir()]
    files = [f"\n## `{entry.name}`\n\n{code_block(entry)}" for entry in entries if entry.is_file()]
    return "".join([f"# `{path}/`\n\n", *folders, *files])


def contents() -> Iterator[tuple[str, str, Path]]:
    """Yields the part, group and path of each page in the index's tables. A first cell with no link names a group."""
    part = group = ""
    for line in read(INDEX).splitlines():
        if line.startswith("## "):
            part = line.removeprefix("## ")
        elif line.startswith("| "):
            cell = line.split("|")[1].strip()
            if "](" not in cell:
                group = cell[:1].upper() + cell[1:]
            for link in MARKUP.finditer(line):
                if link["file"] and not link["anchor"]:
                    yield part, group, resolve(INDEX, link["file"])


class Book:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.added: set[Path] = set()
        self.faults: list[str] = []

    def add(self, path: Path) -> None:
        """Adds a file or folder of the repository, and all that it links to."""
        if path in self.added:
            return
        self.added.add(path)
        copy = self.directory / place_in_site(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix in IMAGES:
            shutil.copyfile(path, copy)
        elif path.suffix == ".md":
            copy.write_text(MARKUP.sub(lambda found: self.convert(path, found), read(path)), encoding="utf-8")
        else:
            copy.write_text(listing(path), encoding="utf-8")

    def convert(self, page: Path, found: re.Match[str]) -> str:
        if found["tag"]:
            self.report(page, found, f"{found['tag']} would be read as HTML; put it in backticks")
        elif found["file"]:
            target = resolve(page, found["file"])
            if target.exists() and not target.is_absolute() and ".." not in target.parts:
                self.add(target)
                return f"]({os.path.relpath(place_in_site(target), page.parent)}{found['anchor'] or ''})"
            self.report(page, found, f"the repository has no {target}")
        return found[0]

    def report(self, page: Path, found: re.Match[str], fault: str) -> None:
        line = found.string.count("\n", 0, found.start()) + 1
        self.faults.append(f"{page}:{line}: {fault}")

    def write_summary(self) -> None:
        lines = [f"[Stratavore]({FRONT})", f"[Contents]({INDEX})"]
        listed = {FRONT, INDEX}
        last_part = last_group = ""
        for part, group, page in contents():
            if page in listed or page not in self.added or page.suffix != ".md":
                continue
            if part != last_part:
                lines.append(f"\n# {part}\n")
            if (part, group) != (last_part, last_group):
                lines.append(f"- [{group}]()")
            title = read(page).partition("\n")[0].removeprefix("# ")
            lines.append(f"  - [{title}]({page})")
            listed.add(page)
            last_part, last_group = part, group

        for page in sorted(set(INDEX.parent.rglob("*.md")) - listed):
            self.faults.append(f"{page} is not in the contents; add it to a table of {INDEX}")
        lines.append("- [Linked files]()")
        for path in sorted(self.added - listed):
            if path.suffix not in IMAGES:
                lines.append(f"  - [{path}]({place_in_site(path)})")
        (self.directory / "SUMMARY.md").write_text("\n".join(lines) + "\n", encoding="utf-8")


def main() -> None:
    book = Book(Path(sys.argv[1]))
    book.add(FRONT)
    book.add(INDEX)
    book.write_summary()
    if book.faults:
        sys.exit("\n".join(f"error: {fault}" for fault in book.faults))


if __name__ == "__main__":
    main()
