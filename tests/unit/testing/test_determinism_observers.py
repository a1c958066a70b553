"""The parts of `check` that observe clocks and sets. They change the interpreter, so each runs in one subprocess."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

DIRECT = [
    "time.time()",
    "time.time_ns()",
    "time.monotonic()",
    "time.perf_counter()",
    "time.process_time()",
    "time.clock_gettime(0)",
    "time.gmtime()",
    "time.localtime(None)",
    "time.asctime()",
    "time.strftime('%Y')",
    "now()",
    "Holder().clock()",
    "partial(datetime.now, timezone.utc)()",
    "datetime.now(tz=timezone.utc)",
    "datetime.utcnow()",
    "datetime.today()",
    "date.today()",
    "Stamped()",
    "email.utils.localtime()",
]
INDIRECT = ["email.utils.formatdate()"]
NO_READ = [
    "time.gmtime(0)",
    "time.strftime('%Y', time.gmtime(0))",
    "datetime.fromtimestamp(0).strftime('%Y')",
    "datetime.strptime('2020', '%Y')",
    "log.error('with a filter that reads the clock')",
    "__import__('reads_at_import')",
    "(thread := threading.Thread(target=lambda: time.time())).start() or thread.join()",
]
CLOCK_PROGRAM = """
import json, sys
from zraft.testing.clocks import Clock
from zraft.testing.sources import Sources
clock = Clock(1.0, Sources(["cases"]))
import cases
found = []
for case in cases.CASES:
    with clock.observing() as reads:
        case()
    found.append(reads[:1])
print(json.dumps(found))
"""
CLOCK_MODULE = """
import email.utils, logging, threading, time
from dataclasses import dataclass, field
from datetime import date, datetime, timezone
from functools import partial
from time import time as now
class Holder:
    clock = time.time
@dataclass
class Stamped:
    at: float = field(default_factory=time.time)
log = logging.getLogger("cases")
log.addFilter(lambda record: time.time())
assert time.time() > 1e9 and datetime.now().year > 2000
CASES = [
"""

ORDERED = [
    "return next(iter(s))",
    "return next(iter(frozenset(s)))",
    "return next(iter({'alice', 'bob'}))",
    "return next(iter(s - {1}))",
    "return list(s)",
    "return [*s]",
    "return [x for x in s]",
    "for x in s: return x",
    "a, *b = s; return a",
    "return s.pop()",
    "a = []; a.extend(s); return a",
    "a = []; a += s; return a",
    "return list(dict.fromkeys(s))",
    "return ','.join(map(str, s))",
    "return ','.join({'a', 'b'})",
    "return max(s, key=lambda x: 0)",
    "return sorted(s, key=bool)",
    "return list(zip('abc', s))",
    "return list(itertools.islice(s, 1))",
    "return list((lambda: (yield from s))())",
    "return list(s)[1]",
    "return list(itertools.batched(s, 2))",
    "return list(itertools.chain([0], s))",
    "return list(itertools.compress(s, [1]))",
    "return list(itertools.filterfalse(lambda x: 0, s))",
    "return list(itertools.combinations_with_replacement(s, 1))",
    "return list(itertools.tee(s)[0])",
    "return list(map(max, [0, 0], s))",
    "return functools.reduce(lambda a, b: a, s)",
    "return heapq.nsmallest(1, s, key=bool)",
    "return list(collections.Counter(s))",
    "return collections.deque(s)",
    "return bytearray(s)",
    "a = array.array('i'); a.extend(s); return a",
    "return frozendict({(x, x) for x in s})",
    "return frozendict.fromkeys(s)",
    "d = {}; d.update({(x, x) for x in s}); return d",
    "return str.join(',', {'a', 'b'})",
    "return [*each for each in [s]]",
    "return list((*each for each in [s]))",
]
UNORDERED = [
    "return sorted(s)",
    "return set(s) == frozenset(s), any(s), math.prod(s)",
    "return (lambda iterable: len(iterable))(s)",
    "return sum(s), min(s), len(s), 1 in s",
    "return sorted({x % 2 for x in s})",
    "return max(s, {1, 2}) is s",
    "return functools.reduce(set.union, [{4}], s) == {1, 2, 3, 4}",
    "return [s.pop() for _ in range(3)].count(1), len(s)",
    "return list(Sorted(s))",
    "return Child().name()",
    "return locals()['s'] is s",
    "try:\n        for x in s: s.discard(x)\n    except RuntimeError: return len(s)",
]
SET_PROGRAM = """
import json, os
from zraft.testing.set_order import ORDERS, SetOrder
sets = SetOrder({os.path.abspath("cases.py")})
import cases
def run(case, order):
    with sets.imposing(order):
        return repr(case({1, 2, 3}))
print(json.dumps([len({run(case, order) for order in (None, *ORDERS)}) > 1 for case in cases.CASES]))
"""
SET_MODULE = """
import array, collections, functools, heapq, itertools, math
class Sorted(set):
    def __iter__(self): return iter(sorted(set.__iter__(self)))
    def name(self): return "sorted"
class Child(Sorted):
    def name(self): return super().name()
CASES = []
"""


def run(folder, program, module):
    (folder / "cases.py").write_text(module)
    (folder / "reads_at_import.py").write_text("import time; time.time()")
    return json.loads(subprocess.check_output([sys.executable, "-c", program], cwd=folder, timeout=60))


def test_each_read_of_the_clock_is_seen_where_it_happens(tmp_path):
    cases = [*DIRECT, *INDIRECT, *NO_READ]
    module = CLOCK_MODULE + "".join(f"lambda: {case},\n" for case in cases) + "]"
    found = dict(zip(cases, run(tmp_path, CLOCK_PROGRAM, module), strict=True))
    assert [case for case in cases if not found[case]] == NO_READ
    for line, case in enumerate([*DIRECT, *INDIRECT], CLOCK_MODULE.count("\n") + 1):
        [(description, is_direct)] = found[case]
        assert description.endswith(f"cases.py:{line}") and is_direct == (case in DIRECT), case


def test_only_code_that_depends_on_the_order_of_a_set_changes_with_it(tmp_path):
    cases = [*ORDERED, *UNORDERED]
    module = SET_MODULE + "".join(f"@CASES.append\ndef case(s):\n    {case}\n" for case in cases)
    changed = run(tmp_path, SET_PROGRAM, module)
    assert [case for case, has_changed in zip(cases, changed, strict=True) if has_changed] == ORDERED


@pytest.mark.thorough
def test_a_module_that_is_too_deep_to_instrument_runs_unchanged(tmp_path):
    assert run(tmp_path, SET_PROGRAM, f"CASES = [lambda s: {' + '.join(['len(s)'] * 600)}]") == [False]


UNKNOWN_PYTHON = """
import ast, ctypes, gc, sys
from datetime import datetime
from zraft.testing.clocks import Clock
from zraft.testing.set_order import SetOrder, _Instrumenter
from zraft.testing.sources import Sources
{difference}
clock, order = Clock(1.0, Sources(["cases"])), SetOrder([sys.argv[1]])
import cases
with clock.observing() as reads:
    assert cases.year() > 2000
print([read.description.partition("(")[0] for read in reads])
"""


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    "difference",
    [
        "sys.modules['ctypes'] = None; del ctypes",
        "del ctypes.pythonapi",
        "gc.get_referents = lambda _: []",
        "gc.get_referents = lambda _: [None]",
        "del ctypes.pythonapi; _Instrumenter.visit = lambda self, node: ast.Pass()",
    ],
)
def test_patches_that_this_python_does_not_allow_are_left_out(tmp_path, difference):
    cases = tmp_path / "cases.py"
    cases.write_text("import time, datetime\ndef year():\n    return time.time() and datetime.datetime.now().year\n")
    program = [sys.executable, "-c", UNKNOWN_PYTHON.format(difference=difference), str(cases)]
    assert subprocess.check_output(program, cwd=tmp_path, text=True).strip() == "['time.time']"
