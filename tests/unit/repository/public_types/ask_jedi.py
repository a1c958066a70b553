"""Prints, as JSON, what an editor that uses Jedi shows for each method in the arguments, such as zraft.Client.set."""

import gc
import json
import sys
from itertools import groupby

import jedi

gc.disable()  # it would traverse Jedi's syntax trees again and again
jedi.settings.cache_directory = "jedi-cache"
project = jedi.Project(".", sys_path=sys.path)
environment = jedi.InterpreterEnvironment()


def script(cls, lines):
    header = [f"import {cls.rpartition('.')[0]}", f"def use(instance: {cls}):"]
    return jedi.Script("\n".join(header + lines), project=project, environment=environment)


shown = {}
for cls, methods in groupby(sys.argv[1:], lambda method: method.rpartition(".")[0]):
    calls = {method: f"    instance{method.removeprefix(cls)}()" for method in methods}
    program = script(cls, list(calls.values()))
    for line, (method, call) in enumerate(calls.items(), start=3):
        shown[method] = [
            {"parameters": [parameter.name for parameter in each.params], "docstring": each.docstring(raw=True)}
            for each in program.get_signatures(line, len(call) - 1)
        ]

completions = script("zraft.Client", ["    instance.get_entry('k')."]).complete()
json.dump({"methods": shown, "entry": [each.name for each in completions]}, sys.stdout)
