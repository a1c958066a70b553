"""`zraft-cli`, from the start of its process to its exit. Its output goes to a pipe."""

import json
import secrets
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from feature_loads.scene import COMMAND_LINE, SMALL, TIMEOUT_SECONDS, Load, Scene, expect, keys_of

FEW = 100


async def _cli(scene: Scene, *arguments: str) -> bytes:
    options = ["-e", ",".join(scene.settings.endpoints), "--timeout", str(TIMEOUT_SECONDS)]
    done = subprocess.run([Path(sys.executable).with_name("zraft-cli"), *options, *arguments], capture_output=True)
    if done.returncode:
        raise RuntimeError(f"zraft-cli {arguments[0]} failed: {done.stderr.decode().strip()}")
    return done.stdout


async def one_key(scene: Scene, *arguments: str) -> None:
    scene.loader.set("key", SMALL)
    await scene.repeat(lambda _: _cli(scene, *arguments))


async def print_keys(scene: Scene, command: str, count: int | None = None) -> None:
    async def step(_: int) -> None:
        expect((await _cli(scene, command, prefix)).count(SMALL), count)

    count = count or scene.settings.large
    prefix = scene.folder(count).decode()
    await scene.repeat(step, count)


async def back_up(scene: Scene) -> None:
    scene.folder(scene.settings.large)
    await scene.repeat(lambda _: _cli(scene, "backup", "-"), scene.settings.large)


async def import_keys(scene: Scene, count: int | None = None) -> None:
    count, prefix = count or scene.settings.large, secrets.token_hex(4).encode() + b"/"
    keys = keys_of(prefix, range(count))
    with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as file:
        # The exclamation mark keeps 0.15.0, as a baseline, from refusing the values as base64.
        file.writelines(json.dumps({"key": key.decode(), "value": f"{SMALL.decode()}!"}) + "\n" for key in keys)
        file.flush()
        with scene.timed():
            await _cli(scene, "import", file.name)
            scene.items = count
    expect(scene.loader.get(keys[-1]), SMALL + b"!")


LOADS = [
    Load("commands", "get", COMMAND_LINE, lambda scene: one_key(scene, "get", "key")),
    Load("commands", "set", COMMAND_LINE, lambda scene: one_key(scene, "set", "key", "value")),
    Load("commands", f"key of a range of {FEW}", COMMAND_LINE, partial(print_keys, command="range", count=FEW)),
    Load("commands", f"key of an export of {FEW}", COMMAND_LINE, partial(print_keys, command="export", count=FEW)),
    Load("commands", f"key of an import of {FEW}", COMMAND_LINE, partial(import_keys, count=FEW)),
    Load("bulk", "key of a range of {large}", COMMAND_LINE, partial(print_keys, command="range")),
    Load("bulk", "key of an export of {large}", COMMAND_LINE, partial(print_keys, command="export")),
    Load("bulk", "key of a backup of {large}", COMMAND_LINE, back_up),
    Load("bulk", "key of an import of {large}", COMMAND_LINE, import_keys),
]
