"""The root group of zraft-cli, and the table of its commands."""

from collections import UserDict
from collections.abc import Sequence
from importlib import import_module
from typing import Any

import click

from zraft.cli.shared.program import note, version_option
from zraft.cli.shared.session import SESSION_SETTINGS, SessionGroup, session_options
lazy from zraft.cli.habits import advice_for
lazy from zraft.system.commands import how_to_run

PROGRAM = "zraft-cli"

COMMANDS = {
    "auth": "administration.auth:auth_group",
    "backup": "backups.backup:backup_command",
    "cas": "keys.key_values:cas_command",
    "delete": "keys.key_values:delete_command",
    "elect": "coordination.locks:elect_command",
    "export": "copying.export:export_command",
    "finalize-upgrade": "administration.upgrade:finalize_upgrade_command",
    "get": "keys.key_values:get_command",
    "health": "monitoring.health:health_command",
    "import": "copying.import_command:import_command",
    "increment": "keys.key_values:increment_command",
    "inspect": "backups.inspection:inspect_command",
    "leader": "monitoring.status:leader_group",
    "lease": "coordination.leases:lease_group",
    "lock": "coordination.locks:lock_command",
    "locks": "coordination.locks:locks_command",
    "members": "administration.members:members_group",
    "objects": "coordination.objects:objects_group",
    "queues": "coordination.queues:queues_group",
    "quota": "administration.quotas:quota_group",
    "range": "keys.range:range_command",
    "recover": "backups.restore:recover_command",
    "restore": "backups.restore:restore_command",
    "salvage": "backups.inspection:salvage_command",
    "set": "keys.key_values:set_command",
    "set-aside": "backups.set_aside:set_aside_command",
    "snapshot": "backups.backup:snapshot_command",
    "status": "monitoring.status:status_command",
    "top": "monitoring.top:top_command",
    "txn": "keys.txn:txn_command",
    "usage": "administration.quotas:usage_command",
    "watch": "keys.watch:watch_command",
}
"""Maps each command to its `module:attribute` in `zraft.cli.client_commands`."""

SECTIONS = {
    "Read and write keys": "set get range delete cas increment txn watch",
    "Coordinate processes": "lock elect locks queues lease objects",
    "Check a cluster": "status health top usage",
    "Copy many keys": "export import",
    "Administer a cluster": "members leader auth quota snapshot finalize-upgrade",
    "Back up and recover": "backup inspect restore salvage recover set-aside",
    "Set up the shell": "completion",
}
"""The commands as --help and the command reference list them, with the everyday ones first."""

_COMPLETION_LINES = {
    "bash": 'eval "$(_ZRAFT_CLI_COMPLETE=bash_source zraft-cli)"',
    "zsh": 'eval "$(_ZRAFT_CLI_COMPLETE=zsh_source zraft-cli)"',
    "fish": "_ZRAFT_CLI_COMPLETE=fish_source zraft-cli | source",
}


class _Program(SessionGroup):
    sections = SECTIONS

    def advice_for(self, command: Sequence[str], words: Sequence[str]) -> str:
        return advice_for(command, words)


@click.group(cls=_Program, params=session_options(*SessionGroup.global_flags), context_settings=SESSION_SETTINGS)
@version_option(PROGRAM)
def cli() -> None:
    """Read and write keys, and administer a zraft cluster.

    Exit status: 0 success; 1 key not found, condition false or request rejected; 2 usage error; 3 timeout or no quorum.
    If a failed write may have been applied, its error begins with "unknown outcome".

    Put -- before a key or value that begins with a dash. A duration is in seconds, or has units as in 500ms or 1h30m.
    """


class LazyCommands(UserDict[str, Any]):
    """A command table that imports each module on first use, to keep startup fast."""

    def __getitem__(self, name: str) -> Any:
        found = self.data[name]
        if isinstance(found, str):
            module, attribute = found.split(":")
            self.data[name] = found = getattr(import_module(f"zraft.cli.client_commands.{module}"), attribute)
        return found


cli.commands = LazyCommands(COMMANDS)


@cli.command("completion", short_help="Set up shell completion.")
@click.argument("shell", type=click.Choice(list(_COMPLETION_LINES)))
def completion_command(shell: str) -> None:
    """Print the line to add to your shell's startup file to enable tab completion.

    zraft-cli must be on the PATH.
    """
    click.echo(_COMPLETION_LINES[shell])
    if how_to_run(PROGRAM) != PROGRAM:
        note(f"warning: this line works only once the directory of {PROGRAM} is on the PATH")
