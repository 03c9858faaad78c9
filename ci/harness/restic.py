"""Reads backups of volumes with restic, by the very commands of docs/operate/restic.md."""

import os
import re
import shlex
import shutil
from pathlib import Path

from . import binary, expect

PAGE = Path(__file__).resolve().parents[2] / "docs/operate/restic.md"


def unpack(volume, storage="backups", key="key.txt", flags=""):
    """Checks the repository of `volume`, and returns a new directory with its files. It needs no cluster."""
    download, archive, image, check = re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.S)
    download = download.replace("shop-data", f"{volume} {flags}")
    directory = Path(f"unpacked-{volume}").resolve()
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    shutil.copy(key, directory / "key.txt")

    location = storage if "://" in str(storage) else os.path.abspath(storage)
    script = f"""set -eo pipefail; cd {directory}
    seaworthy() {{ {binary()} "$@"; }}
    export SEAWORTHY_BACKUP_STORAGE={shlex.quote(location)} RESTIC_CACHE_DIR={directory}/cache
    {download}
    {check}
    if [ -z "$IMAGE_BYTES" ]; then {archive}
    else {image}
    fi"""
    expect("", f"bash -c {shlex.quote(script)}")
    return directory / "files"
