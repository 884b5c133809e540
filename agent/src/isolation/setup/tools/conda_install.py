"""Installs packages from conda-forge with py-rattler, on a host without micromamba.

Usage: conda_install.py TEMP PREFIX SPEC...
"""

from __future__ import annotations

import asyncio
import base64
import html
import importlib.util
import io
import os
import platform
import re
import subprocess
import sys
import urllib.parse
import urllib.request
import zipfile
from pathlib import Path

# The newest release that this script is tested with. pip may choose an earlier one for an old Python.
RATTLER = "0.30.2"
TIMEOUT_SECONDS = 120


def download(url: str) -> bytes:
    """A mirror's login is in its URL, where urllib does not look for one."""
    parts = urllib.parse.urlsplit(url)
    login, _, host = parts.netloc.rpartition("@")
    request = urllib.request.Request(parts._replace(netloc=host, fragment="").geturl())
    if login:
        token = base64.b64encode(urllib.parse.unquote_to_bytes(login)).decode()
        request.add_unredirected_header("Authorization", f"Basic {token}")
    with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
        return bytes(response.read())


def unpack_wheel(target: Path) -> None:
    """Debian and Ubuntu have Python without pip."""
    if sys.version_info < (3, 10):  # noqa: UP036
        raise RuntimeError("the host needs pip, Python 3.10 or later, or micromamba")
    page = os.environ.get("PIP_INDEX_URL", "https://pypi.org/simple").rstrip("/") + "/py-rattler/"
    name = rf"py_rattler-{re.escape(RATTLER)}-[^/]*manylinux[^/]*{platform.machine()}\.whl"
    link = re.search(rf'href="([^"]*{name})[#"]', download(page).decode())
    if not link:
        raise RuntimeError(f"the package index has no py-rattler {RATTLER} for {platform.machine()}")
    wheel = download(urllib.parse.urljoin(page, html.unescape(link[1])))
    zipfile.ZipFile(io.BytesIO(wheel)).extractall(target)


def provide_rattler(target: Path) -> None:
    if not (target / "rattler").exists():
        if importlib.util.find_spec("pip"):
            options = ["--quiet", "--disable-pip-version-check", "--no-user", "--only-binary", ":all:"]
            command = [sys.executable, "-m", "pip", "install", *options, "--target", str(target)]
            if subprocess.call([*command, f"py-rattler<={RATTLER}"]):
                sys.exit(1)
        else:
            unpack_wheel(target)
    sys.path.insert(0, str(target))


async def install(temp: Path, prefix: Path, specs: list[str]) -> None:
    import rattler

    alias = os.environ.get("MAMBA_CHANNEL_ALIAS") or os.environ.get("CONDA_CHANNEL_ALIAS")
    channel = (alias or "https://conda.anaconda.org").rstrip("/") + "/conda-forge"
    gateway = rattler.Gateway(cache_dir=temp / "repodata")
    system = rattler.VirtualPackage.detect()
    records = await rattler.solve([channel], specs, gateway=gateway, virtual_packages=system)
    await rattler.install(records, prefix, cache_dir=temp / "packages", show_progress=False)


def main() -> None:
    temp, prefix, *specs = sys.argv[1:]
    try:
        provide_rattler(Path(temp) / "rattler")
        asyncio.run(install(Path(temp), Path(prefix), specs))
    except Exception as error:  # noqa: BLE001
        kind = "download error" if isinstance(error, OSError) else "error"
        sys.exit(f"{kind}: {' '.join(str(error).split())}")
    # py-rattler's threads can crash the interpreter while it shuts down.
    os._exit(0)


if __name__ == "__main__":
    main()
