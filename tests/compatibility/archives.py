"""Writes and extracts the archives in `data/`, which hold the files that a release has stored."""

import argparse
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.compatibility.released import LATEST, WITHOUT_ARCHIVES, releases_since, unpack_released_code


def archives_since(first: str, name: str, last: str = LATEST) -> dict[str, Path]:
    """Return the path of an archive for each release from `first` to `last` that has its own."""
    omitted = WITHOUT_ARCHIVES.union(releases_since(last)[1:])
    versions = [version for version in releases_since(first) if version not in omitted]
    return {version: Path(__file__).parent / "data" / f"{name}-{version}.tar.gz" for version in versions}


def extract(archive: Path, folder: Path) -> Path:
    with tarfile.open(archive) as files:
        files.extractall(folder)
    return folder


def generate(archives: dict[str, Path], make: Callable[[Path, Path, Path], None]) -> None:
    """Write the archive of the version on the command line. `make(folder, work, code)` puts its files in `folder`."""
    parser = argparse.ArgumentParser(description="Store data that a release has written.")
    parser.add_argument("version", choices=archives, help="a version in released.RELEASES")
    version = parser.parse_args().version
    if archives[version].exists():
        parser.error(f"{archives[version]} exists, and a recorded archive never changes")
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        folder = work / "archive"
        folder.mkdir()
        make(folder, work, unpack_released_code(version, work / "code"))
        with tarfile.open(archives[version], "w:gz") as archive:
            for path in sorted(folder.iterdir()):
                archive.add(path, path.name)
