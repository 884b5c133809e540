#!/usr/bin/env python3
"""Prints the licences of everything that the three programs contain, for the Rust target given as the argument."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

PROGRAMS = {"stratavore-cli", "stratavore-node", "stratavore-agent"}
LICENCE_FILE = re.compile(r"(licen[sc]e|copying|notice|unlicense)", re.IGNORECASE)


def crates(target: str) -> list[dict[str, Any]]:
    """The crates of others that the programs depend on, apart from those for tests and build scripts."""
    command = ["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", target]
    metadata = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    packages = {package["id"]: package for package in metadata["packages"]}
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    reached = {key for key, package in packages.items() if package["name"] in PROGRAMS}
    waiting = list(reached)
    while waiting:
        for dependency in nodes[waiting.pop()]["deps"]:
            if dependency["pkg"] not in reached and any(kind["kind"] is None for kind in dependency["dep_kinds"]):
                reached.add(dependency["pkg"])
                waiting.append(dependency["pkg"])
    return [packages[key] for key in sorted(reached) if packages[key]["source"]]


def texts(directory: Path) -> list[str]:
    """The licence files in a directory and one level below it, where a crate keeps the C library that it bundles."""
    files = sorted([*directory.glob("*"), *directory.glob("*/*")])
    return [file.read_text(errors="replace").strip() for file in files if file.is_file() and LICENCE_FILE.match(file.name)]


def main() -> None:
    users_of: dict[str, list[str]] = {}
    for crate in crates(sys.argv[1]):
        stated = f"Licensed under {crate['license']}. Its package has no licence file; see {crate['repository']}"
        for text in texts(Path(crate["manifest_path"]).parent) or [stated]:
            users_of.setdefault(text, []).append(f"{crate['name']} {crate['version']}")
    lock = json.loads(Path("node/ui/package-lock.json").read_text())
    for path, package in lock["packages"].items():
        if path and not package.get("dev"):
            for text in texts(Path("node/ui", path)) or [f"Licensed under {package.get('license')}."]:
                users_of.setdefault(text, []).append(f"{path.rpartition('node_modules/')[2]} {package['version']} (web page)")
    print("Stratavore's programs contain the following work of others, Rust's standard library (MIT), and parts of LLVM's")
    print("runtime libraries (Apache-2.0 with LLVM exception).")
    for text, users in users_of.items():
        print(f"\n{'=' * 100}\n{', '.join(dict.fromkeys(users))}\n\n{text}")


main()
