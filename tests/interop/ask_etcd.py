#!/usr/bin/env python3
"""Ask any etcd v3 HTTP/JSON endpoint many small questions and write down what it answers.

    ask_etcd.py URL > answers.txt              a transcript, the same for every server that behaves the same
    ask_etcd.py URL --compare answers.txt      print each difference; exit 1 if there is one
    ask_etcd.py URL --only range txn           some groups only (with --compare too)

The server should hold nothing else and have no other user while this runs: keys under `pr/` are deleted.
What may differ between servers is written as a placeholder. `<r+3>` is a revision, three above the one that the
group of cases began with; a header of four fields that are all as they should be is written as its revision alone.
Bytes are written as b'text' where the answer had their base64. Lines that begin with `#` are not compared.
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
    """The cases that differ, each as a diff: `-` the transcript's and `+` the server's lines."""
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
        parser.exit(2, f"no HTTP answer from {options.url}\n")
    for group in options.only:
        try:
            probe.begin(group)
            GROUPS[group](probe)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            probe.write("broken off by an answer of another shape", [f"{type(error).__name__}: {error}"])
    if options.compare:
        transcript = read_transcript(options.compare.read_text())
        wanted = {title: lines for title, lines in transcript.items() if title.split("/")[0] in options.only}
        differing = differences(wanted, probe.cases)
        for title, lines in differing.items():
            print(f"== {title}", *lines, "", sep="\n")
        print(f"{len(probe.cases)} cases, {len(differing)} differ")
        return 1 if differing else 0
    version = probe.send("/version", method="GET").json.get("etcdserver")
    print(f"# What etcd {version} answers; ask_etcd.py says how to read it.\n")
    for title, lines in probe.cases.items():
        print(f"== {title}", *lines, "", sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
