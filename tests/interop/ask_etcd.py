"""Send many small requests to an etcd v3 HTTP/JSON endpoint and record the responses.

    python -m tests.interop.ask_etcd URL > answers.txt          write a transcript
    python -m tests.interop.ask_etcd URL --compare answers.txt  print the differences; exit 1 if there are any
    python -m tests.interop.ask_etcd URL --only range txn       run only these groups

The server should be empty and have no other clients. Keys under `pr/` are deleted.

Server-specific values appear as placeholders, so servers that behave alike produce the same transcript. `<r+3>` is the
group's initial revision plus three. A valid header is reduced to its revision. Base64 fields are shown as b'text'.
Lines that start with `#` are not compared.
"""

import argparse
import difflib
import sys
from pathlib import Path

from tests.interop.etcd_cases import GROUPS
from tests.interop.etcd_probe import Probe


def read_transcript(text: str) -> dict[str, list[str]]:
    cases: dict[str, list[str]] = {}
    for line in text.splitlines():
        if line.startswith("== "):
            lines = cases[line[3:]] = []
        elif line and cases:
            lines.append(line)
    return cases


def differences(wanted: dict[str, list[str]], found: dict[str, list[str]]) -> dict[str, list[str]]:
    """Return a diff for each case that differs, with `-` for the transcript and `+` for the server."""
    differing = {}
    for title in wanted | found:
        old, new = (
            [line for line in side.get(title, ["(no such case)"]) if not line.startswith("#")]
            for side in (wanted, found)
        )
        if old != new:
            differing[title] = list(difflib.unified_diff(old, new, lineterm="", n=len(old)))[3:]
    return differing


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("url", help="such as http://127.0.0.1:2379")
    parser.add_argument("--compare", type=Path, metavar="FILE", help="a transcript to compare with")
    parser.add_argument(
        "--only", nargs="+", choices=list(GROUPS), default=list(GROUPS), metavar="GROUP", help=", ".join(GROUPS)
    )
    options = parser.parse_args()
    probe = Probe(options.url)
    if probe.send("/version", method="GET").status == 0:
        parser.exit(2, f"no HTTP response from {options.url}\n")
    for group in options.only:
        try:
            probe.begin(group)
            GROUPS[group](probe)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            probe.write("aborted by an unexpected response", [f"{type(error).__name__}: {error}"])
    if options.compare:
        transcript = read_transcript(options.compare.read_text())
        wanted = {title: lines for title, lines in transcript.items() if title.split("/")[0] in options.only}
        differing = differences(wanted, probe.cases)
        for title, lines in differing.items():
            print(f"== {title}", *lines, "", sep="\n")
        print(f"{len(probe.cases)} cases, {len(differing)} differ")
        return 1 if differing else 0
    version = probe.send("/version", method="GET").json.get("etcdserver")
    print(f"# Responses of etcd {version}; ask_etcd.py explains the format.\n")
    for title, lines in probe.cases.items():
        print(f"== {title}", *lines, "", sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
