"""An isolated handler loads however its worker was started."""

import subprocess
import sys
import zipapp

import pytest

from tests.unit.recipes.queue import children
from tests.unit.recipes.queue.children import filled

pytestmark = pytest.mark.slow
store = children.store

HANDLER = "def main(job):\n    print('ran')\n"
WORK = """
def work():
    import sys, zraft.recipes
    with zraft.Client(sys.argv[1], 30) as client:
        zraft.recipes.Queue(client, "jobs", max_attempts=1).work(main, isolate=True, until_empty=True)
"""
GUARDED = WORK + "if __name__ == '__main__':\n    work()\n"


@pytest.fixture
def run(client, node, tmp_path):
    def run(files, *arguments, jobs=1):
        filled(client, *[""] * jobs)
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
        if "shop.pyz" in arguments:
            zipapp.create_archive(tmp_path / "shop")
        command = [sys.executable, *arguments, node.endpoint]
        done = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=100)
        return done.stdout.decode()

    return run


@pytest.mark.sample(1)
@pytest.mark.parametrize("command", ["-m shop", "shop", "shop.pyz"])
def test_a_handler_named_main_in_a_main_module(run, command):
    relative_import = "from . import name\n" if command == "-m shop" else ""
    files = {"shop/__init__.py": "name = ''", "shop/__main__.py": relative_import + HANDLER + GUARDED}
    assert run(files, *command.split()) == "ran\n"


def test_a_main_module_without_the_handler_needs_no_guard(run):
    files = {"shop/__init__.py": HANDLER}
    assert run({**files, "shop/__main__.py": f"from shop import main\n{WORK}work()"}, "-m", "shop") == "ran\n"


def test_a_handler_without_a_file_gets_advice(run):
    assert run({}, "-c", HANDLER + GUARDED).endswith("main is not defined in a file; move it into a module\n")


def test_after_the_end_of_the_script(run):
    assert run({"worker.py": f"{HANDLER}del __file__  # as Python does then\n{GUARDED}"}, "worker.py") == "ran\n"


def test_without_poll_as_under_eventlet(run):
    assert run({"worker.py": f"import select\ndel select.poll\n{HANDLER}{GUARDED}"}, "worker.py") == "ran\n"


@pytest.mark.parametrize(("removal", "second"), [("", "old old"), ("shutil.rmtree('old')", "new new")])
def test_a_replacement_keeps_its_release_after_a_symbolic_link_has_moved(run, tmp_path, monkeypatch, removal, second):
    script = f"""
import os, shutil, library
def main(job):
    print("RELEASE", library.release)
    if os.readlink("current") == "old":
        os.remove("current"); os.symlink("new", "current"); {removal}
    job.done()
    raise SystemExit
"""
    (tmp_path / "current").symlink_to("old")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "current/lib"), prepend=":")
    files = {f"{name}/worker.py": script.replace("RELEASE", name) + GUARDED for name in ("old", "new")}
    files |= {f"{name}/lib/library.py": f"release = {name!r}" for name in ("old", "new")}
    assert run(files, "current/worker.py", jobs=2).splitlines() == ["old old", second]


def test_a_stack_has_the_source_lines_of_a_path_beyond_ascii(run):
    script = "import os, resource\ndef main(job):\n    resource.setrlimit(resource.RLIMIT_CORE, (0, 0)); os.abort()\n"
    assert "; os.abort()" in run({"é店🛒/worker.py": script + GUARDED}, "é店🛒/worker.py")


@pytest.mark.long
def test_the_state_of_a_handler_is_pickled_once_and_kept_once(run):
    script = """
class Model:
    def __getstate__(self):
        print("pickled", flush=True)
        return {"weights": bytes(100 << 20)}
    def __call__(self, job):
        print(__import__("tracemalloc").get_traced_memory()[0] // (100 << 20))
main = Model()
"""
    script += GUARDED.replace("isolate=True", "isolate=True, concurrency=2")
    assert run({"worker.py": script}, "-X", "tracemalloc", "worker.py") == "pickled\n1\n"


IN_A_THREAD = f"""{WORK}
if __name__ == "__main__":
    import threading
    (thread := threading.Thread(target=work)).start()
    thread.join()
"""
UNGUARDED = """
import _thread, os, threading
from concurrent.futures import ThreadPoolExecutor
from threading import Thread, Timer

in_job, has_ended = threading.Event(), threading.Event()
generation = os.environ["GENERATION"] = os.environ.get("GENERATION", "") + "I"

def main(job):
    in_job.set()
    print("ran" if has_ended.wait(30) else "multiplied")

def later(function):
    if generation == "I" or (generation == "II" and in_job.wait(60)):  # a third starts nothing, whatever goes wrong
        function()

def serve():
    try:
        work()
    except RuntimeError:  # as a pool does
        pass
    has_ended.set()
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "start",
    [
        "Thread(target=later, args=[Timer(0, serve).start]).start()",
        pytest.param("ThreadPoolExecutor().submit(later, serve)", marks=pytest.mark.thorough),
        pytest.param("_thread.start_new_thread(later, (serve,))", marks=pytest.mark.thorough),
    ],
)
def test_a_worker_in_a_thread_without_a_guard_gets_advice_and_does_not_multiply(run, start):
    script = f"{UNGUARDED}{WORK}{start}\nif generation == 'I':\n    has_ended.wait()"
    advice, result = run({"worker.py": script}, "worker.py").splitlines()
    assert 'if __name__ == "__main__":' in advice and result == "ran"


NESTED = """
import concurrent.futures, sys, zraft.recipes
def part(job):
    print("ran")
def nest():
    with zraft.Client(sys.argv[1], 30) as client:
        parts = zraft.recipes.Queue(client, "parts")
        parts.put("")
        parts.work(part, isolate=True, until_empty=True)
"""


@pytest.mark.parametrize("start", [GUARDED, IN_A_THREAD], ids=["main", "thread"])
def test_a_handler_runs_a_nested_worker(run, start):
    assert run({"worker.py": f"{NESTED}def main(job):\n    nest()\n{start}"}, "worker.py") == "ran\n"


def test_another_thread_of_a_job_cannot_run_a_nested_worker(run):
    handler = "def main(job):\n    print(repr(concurrent.futures.ThreadPoolExecutor().submit(nest).exception()))\n"
    warning, error = run({"worker.py": NESTED + handler + GUARDED}, "worker.py").splitlines()
    assert "only the handler's own thread" in warning and error == repr(RuntimeError(warning))


@pytest.mark.thorough
@pytest.mark.parametrize("waits_for_a_job", [False, True])
def test_an_unguarded_script_with_a_new_queue_in_each_process_does_not_multiply(run, waits_for_a_job):
    script = f"""
import contextlib, os, sys, threading, zraft.recipes
generation = os.environ["GENERATION"] = os.environ.get("GENERATION", "") + "I"
in_job = threading.Event()
def main(job):
    in_job.set()
    thread.join()
    print("ran")
def serve():
    if in_job.wait(60) and len(generation) < 6:  # whatever goes wrong
        with zraft.Client(sys.argv[1], 30) as client, contextlib.suppress(RuntimeError):
            queue = zraft.recipes.Queue(client, generation)
            queue.put("")
            queue.work(main, isolate=True, until_empty=True)
(thread := threading.Thread(target=serve)).start()
if generation == "I" or not {waits_for_a_job}:
    in_job.set()
    thread.join()
"""
    advice, *results = run({"worker.py": script}, "worker.py").splitlines()
    assert 'if __name__ == "__main__":' in advice and results == ["ran"]


def test_a_forkserver_preloads_a_module_beside_the_script(run):
    handler = """
import multiprocessing
def main(job):
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["library"])
    process = context.Process()
    process.start()
    process.join()
"""
    files = {"worker.py": handler + GUARDED, "library.py": "print('preloaded', flush=True)"}
    assert run(files, "worker.py") == "preloaded\n"


def test_a_child_imports_nothing_from_the_working_directory(run):
    files = {f"{name}.py": "print('imported')" for name in ("linecache", "warnings", "random")}
    assert run({**files, "shop/worker.py": HANDLER + GUARDED}, "shop/worker.py") == "ran\n"
