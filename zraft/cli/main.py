"""zraft-cli: reads and writes the keys of a cluster, and shows the state of its nodes."""

from __future__ import annotations

from collections import UserDict
from functools import partial
from importlib import import_module
from typing import Any

import click

from zraft.cli.shared.program import version_option
from zraft.cli.shared.session import SESSION_SETTINGS, SessionGroup, session_options

PROGRAM = "zraft-cli"

COMMANDS = {
    "backup": "backup:backup_command",
    "cas": "key_values:cas_command",
    "compact": "backup:compact_command",
    "delete": "key_values:delete_command",
    "elect": "locks:elect_command",
    "export": "bulk:export_command",
    "finalize-upgrade": "status:finalize_upgrade_command",
    "get": "key_values:get_command",
    "health": "health:health_command",
    "import": "bulk:import_command",
    "inspect": "bulk:inspect_command",
    "keys": "auth:keys_group",
    "leader": "status:leader_group",
    "lease": "leases:lease_group",
    "lock": "locks:lock_command",
    "locks": "locks:locks_command",
    "members": "members:members_group",
    "range": "key_values:range_command",
    "restore": "restore:restore_command",
    "set": "key_values:set_command",
    "status": "status:status_command",
    "top": "top:top_command",
    "txn": "txn:txn_command",
    "watch": "watch:watch_command",
}
"""Where each command is, below `zraft.cli.client_commands`."""

_COMPLETION_LINES = {
    "bash": 'eval "$(_ZRAFT_CLI_COMPLETE=bash_source zraft-cli)"',
    "zsh": 'eval "$(_ZRAFT_CLI_COMPLETE=zsh_source zraft-cli)"',
    "fish": "_ZRAFT_CLI_COMPLETE=fish_source zraft-cli | source",
}


@click.group(cls=SessionGroup, params=session_options(*SessionGroup.later), context_settings=SESSION_SETTINGS)
@version_option(PROGRAM)
def cli() -> None:
    """Read and write the keys of a zraft cluster.

    Exit status: 0 done; 1 absent, false or refused; 2 usage; 3 no answer in time, or no quorum. stderr tells an
    unknown outcome (it may have been applied) from one that surely was not applied.

    Put -- before a key or value that begins with a dash.
    """


class LazyCommands(UserDict[str, Any]):
    """Commands whose modules are imported when they are needed: each call needs one, and starts sooner so."""

    def __getitem__(self, name: str) -> Any:
        found = self.data[name]
        if isinstance(found, str):
            module, attribute = found.split(":")
            self.data[name] = found = getattr(import_module(f"zraft.cli.client_commands.{module}"), attribute)
        return found


cli.commands = LazyCommands(COMMANDS)


@cli.command("completion", short_help="Print what makes a shell complete commands.")
@click.argument("shell", type=click.Choice(list(_COMPLETION_LINES)))
def completion_command(shell: str) -> None:
    """Print the line that, in the shell's start-up file, makes it complete zraft-cli's commands and options.

    zraft-cli must be on the PATH.
    """
    click.echo(_COMPLETION_LINES[shell])


main = partial(cli.main, prog_name=PROGRAM)

if __name__ == "__main__":
    main()
