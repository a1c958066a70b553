"""Fuzz tests, which mutate valid input.

Mutated input goes to the parsers of client and peer frames, commands, queries, logs, snapshots, backups, JSON lines,
HTTP requests, configuration and credentials. Each input must be accepted or get a one-line error, in bounded CPU time
and memory. The seeds are fixed, and a failure names its seed.

    bin/test tests/unit/fuzz           a few hundred seeds per parser
    bin/test --long tests/unit/fuzz    20 times as many
"""
