"""Keeps warnings from stopping a service, which often inherits `PYTHONWARNINGS=error` from a test run."""

from __future__ import annotations

import warnings


def never_raise_warnings() -> None:
    """Print the warnings that a filter would turn into exceptions. All other filters stay as they are."""
    filters = list(warnings.filters)
    warnings.resetwarnings()
    for action, message, category, module, line in filters:
        warnings.filterwarnings(
            "default" if action == "error" else action,  # type: ignore[arg-type]
            _pattern(message),
            category,
            _pattern(module),
            line,
            append=True,
        )


def _pattern(matcher: object) -> str:
    """A filter has a compiled pattern or None, except for the interpreter's own, which have plain text."""
    return str(getattr(matcher, "pattern", matcher or ""))
