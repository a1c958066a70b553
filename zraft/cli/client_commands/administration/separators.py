"""Rejects a prefix that would also cover the keys of another application, in credentials and quotas."""

import os

import click

lazy from zraft.client.namespace import ends_within_name

allow_overlap_option = click.option(
    "--allow-overlap",
    is_flag=True,
    help="Accept a prefix that ends with a letter, a digit or *. Then tenant1 also covers the keys of tenant12.",
)


def separator_error(prefix: str) -> click.UsageError | None:
    """Return the error for a prefix that requires --allow-overlap."""
    if prefix.endswith("*"):
        problem = "is not a pattern, so * would match only itself"
        advice = "remove the *, or add --allow-overlap to keep it"
    elif ends_within_name(os.fsencode(prefix)):
        problem = f"would also cover the keys of {prefix + '2'!r}"
        advice = "if it is already in use, add --allow-overlap; otherwise end it with a separator such as /"
    else:
        return None
    return click.UsageError(f"the prefix {prefix!r} {problem}: {advice}")
