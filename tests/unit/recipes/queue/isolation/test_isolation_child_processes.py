"""`work(isolate=True)`, with real child processes."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import zraft
from tests.unit.recipes.queue import children, isolated_jobs
from tests.unit.recipes.queue.children import dead_letters, eventually, filled, is_running, working
from zraft.recipes.queue import work
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.isolation import parent

pytestmark = pytest.mark.slow
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux can end a child that holds the GIL")
jobs, store = children.jobs, children.store


@contextmanager
def worker_process(jobs, **options):
    command = [sys.executable, isolated_jobs.__file__, jobs.endpoint, jobs.folder, json.dumps(options)]
    environment = {**os.environ, "PYTHONUNBUFFERED": ""}
    with open(jobs.folder / "output", "w") as output:
        worker = subprocess.Popen(command, stdout=output, stderr=output, env=environment, start_new_session=True)
    try:
        yield worker
    finally:
        worker.kill()
        worker.wait()


def test_a_child_is_reused_and_sees_each_job_as_a_thread_would(client, jobs):
    queue = filled(client, max_attempts=3)
    large = "describes " + "x" * 1_400_000
    ids = [queue.put(value) for value in (large, "describes")]
    with suppress(KeyError), queue.take(0) as first:
        raise KeyError("earlier")
    queue.work(jobs, isolate=True, until_empty=True)
    tokens = [note[5] for note in jobs.notes("describes")]
    assert jobs.notes("describes") == [
        [True, ids[0], len(large), 2, "KeyError: 'earlier'", tokens[0], False, "nobody"],
        [True, ids[1], 9, 1, None, tokens[1], False, "nobody"],
    ]
    assert first.token < tokens[0] < tokens[1]
    assert jobs.notes("started") == jobs.notes("loading") * 2 and os.getpid() not in jobs.notes("started")


def test_a_child_releases_and_rejects_its_job(client, jobs):
    queue = filled(client, "releases_and_rejects", max_attempts=None)
    queue.work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("releases_and_rejects") == [[1, True, False]] * 2
    assert dead_letters(queue) == {"releases_and_rejects": "hopeless"}


def test_a_child_serves_several_queues_sees_the_details_of_its_job_and_puts_it_off(client, jobs):
    queues = [zraft.recipes.Queue(client, name) for name in ("first", "second")]
    ids = [queue.put("puts_off", priority=3, unique="key") for queue in queues]
    group = zraft.recipes.QueueGroup(queues)
    with working(group, jobs):
        eventually(lambda: len(jobs.notes("puts_off")) == 2)
    for queue, name, job_id, note in zip(queues, ("first", "second"), ids, jobs.notes("puts_off"), strict=True):
        status = queue.find(job_id)
        assert note == [name, 3, str(status.added_at), True]
        assert (status.state, status.attempts, queue.put("again", unique="key")) == ("delayed", 0, job_id)


def test_a_crashed_job_runs_its_last_attempt_alone(client, jobs, caplog):
    queue = filled(client, "healthy", max_attempts=2)
    assert queue.take(0)
    client.delete_prefix("jobs/claims/")
    queue.work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("healthy") and " alone" in caplog.text


DECLINED = f"{isolated_jobs.__name__}.Declined: no funds"


def test_an_exception_is_logged_and_stored(client, jobs, caplog):
    errors = {"raises": DECLINED, "fails_in_a_block": DECLINED, "is_interrupted": "KeyboardInterrupt"}
    queue = filled(client, *errors, "healthy")
    queue.work(jobs, isolate=True, until_empty=True)
    assert dead_letters(queue) == errors and jobs.notes("healthy")
    logged = [(record.levelname, record.exc_info[0]) for record in caplog.records if "failed" in record.message]
    assert logged == [("ERROR", isolated_jobs.Declined)] * 2 + [("ERROR", KeyboardInterrupt)]
    assert "failed in attempt 1\nTraceback" in caplog.text and 'raise Declined("no funds")' in caplog.text


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("job", "end"),
    [
        ("exits", "exited with status 3"),
        pytest.param("exits_normally", "exited with status 0", marks=pytest.mark.thorough),
        pytest.param("exits_with_a_message", "exited with status 1", marks=pytest.mark.thorough),
        ("is_killed", "was killed by SIGKILL, possibly for lack of memory"),
        ("dies_beside_a_fork", "exited with status 4"),
    ],
)
def test_a_death_fails_only_its_job_and_leaves_no_descriptor(client, jobs, job, end, caplog, capfd):
    queue = filled(client, job, "healthy")
    descriptors = len(os.listdir("/dev/fd"))
    queue.work(jobs, isolate=True, until_empty=True)
    assert len(os.listdir("/dev/fd")) <= descriptors
    assert dead_letters(queue) == {job: f"the job's process {end}"} and jobs.notes("healthy")
    assert f"failed in attempt 1: the job's process {end}" in caplog.text
    assert capfd.readouterr().err == ("no configuration\n" if job == "exits_with_a_message" else "")


@pytest.mark.parametrize("job", ["runs_out_of_memory", "leaks_all_memory"])
def test_a_child_that_has_run_out_of_memory_says_so_and_is_replaced(client, jobs, job, caplog):
    queue = filled(client, job, "healthy")
    caplog.set_level("INFO")
    queue.work(jobs, isolate=True, until_empty=True)
    assert dead_letters(queue) == {job: "MemoryError"}
    assert "replacing a child process, which was killed by SIGKILL" in caplog.messages, "the worker's own kill"
    assert jobs.notes("healthy") == jobs.notes("loading")[1:]


@pytest.fixture
def survivors(jobs, monkeypatch):
    """The children that still ran when a job returned to the queue."""
    found = []
    original = Delivery._move

    def move(self, *arguments):
        found.append(list(filter(is_running, jobs.notes("started"))))
        return original(self, *arguments)

    monkeypatch.setattr(Delivery, "_move", move)
    return found


@pytest.mark.usefixtures("stall_free_clock")
def test_a_timeout_kills_the_process_group_first_and_says_where_it_was(client, jobs, survivors, caplog):
    queue = filled(client, "holds_the_gil", "healthy")
    queue.work(jobs, isolate=True, timeout=1.5, until_empty=True)
    assert dead_letters(queue) == {"holds_the_gil": "TimeoutError: the attempt took longer than 1.5 s"}
    assert survivors == [[]] and jobs.notes("healthy") and jobs.notes("subprocess")
    where = caplog.text.partition("timed out after 1.5 s in attempt 1, and was killed. It was at:\n")[2]
    assert where.index("in __call__") < where.index('in holds_the_gil\n    re.match(r"(a+)+$"')
    assert "runners.py" not in where and "failed in attempt" not in caplog.text


@pytest.mark.usefixtures("stall_free_clock")
def test_a_timeout_locates_a_handler_whose_stack_is_deeper_than_the_dump(client, jobs, caplog):
    filled(client, "hangs_deep_down").work(jobs, isolate=True, timeout=1, until_empty=True)
    assert "in wait_for" in caplog.text


def test_the_end_of_the_grace_period_kills_the_job_first_and_uses_no_attempt(client, jobs, survivors):
    queue = filled(client, "holds_the_gil")
    with working(queue, jobs, grace=0.2):
        eventually(lambda: jobs.notes("subprocess"))
    assert survivors == [[]] and queue.take(0).attempts == 1


def test_a_long_job_is_located_without_harming_it(client, jobs, caplog, monkeypatch):
    monkeypatch.setattr(work, "LONG_SECONDS", 0.2)
    queue = filled(client, "waits")
    with working(queue, jobs, grace=30):
        eventually(lambda: "in wait_for" in caplog.text)
        jobs.note("go", True)
    assert (queue.size(), dead_letters(queue)) == (0, {})


@pytest.mark.thorough
def test_a_job_may_hold_the_gil_for_longer_than_the_ttl(client, jobs):
    queue = filled(client, "holds_the_gil_for_a_while", ttl=2)
    queue.work(jobs, isolate=True, until_empty=True)
    assert dead_letters(queue) == {} and len(jobs.notes("started")) == 1


def test_a_handler_sees_that_its_claim_is_lost_and_keeps_its_process(client, jobs):
    queue = filled(client, "stops_when_lost", "healthy")
    with working(queue, jobs, grace=30):
        eventually(lambda: jobs.notes("started"))
        client.delete_prefix("jobs/claims/")
        eventually(lambda: jobs.notes("healthy"))
    assert jobs.notes("stops_when_lost") == [["rejected", True]] and len(jobs.notes("loading")) == 1


def test_a_handler_that_ignores_a_lost_claim_is_killed_after_the_grace_period(client, jobs, caplog):
    queue = filled(client, "holds_the_gil", "healthy")
    with working(queue, jobs, grace=1):
        eventually(lambda: jobs.notes("subprocess"))
        lost_at = time.monotonic()
        client.delete_prefix("jobs/claims/")
        eventually(lambda: not is_running(jobs.notes("started")[0]))
        assert time.monotonic() - lost_at >= 1
        eventually(lambda: jobs.notes("healthy"))
    assert "killed, because it still ran 1 s after its claim was lost" in caplog.text


def test_a_job_is_a_fence_for_the_client_of_its_child(client, jobs):
    queue = filled(client.namespace("shop/"), "writes")
    queue.work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("writes") == [["written", False]] and client.get("effect") == b""


def test_a_rejected_fence_loses_the_job_before_the_worker_has_noticed(client, jobs, monkeypatch):
    monkeypatch.setattr("zraft.client.recipe_lease.GUARD_STEP_SECONDS", 1000)
    queue = filled(client, "waits_and_writes")
    with working(queue, jobs, grace=30):
        eventually(lambda: jobs.notes("started"))
        client.delete_prefix("jobs/claims/")
        jobs.note("go", True)
    assert jobs.notes("waits_and_writes") == [["rejected", True]]


def test_done_and_give_back_kill_nothing(client, jobs):
    queue = filled(client, "ends_early", "gives_back", "healthy")
    with working(queue, jobs, grace=0):
        eventually(lambda: jobs.notes("healthy"))
    assert jobs.notes("ends_early") == [[True, False, "rejected", False]]
    assert jobs.notes("gives_back") == [[True, *jobs.notes("healthy")]]
    assert dead_letters(queue) == {"gives_back": f"{isolated_jobs.__name__}.Declined: try later"}


def test_an_error_of_done_is_raised_in_the_handler(client, jobs, monkeypatch):
    original = Delivery.acknowledge

    async def acknowledge(self):
        monkeypatch.setattr(Delivery, "acknowledge", original)
        raise zraft.Unavailable("txn: timed out")

    monkeypatch.setattr(Delivery, "acknowledge", acknowledge)
    jobs.note("go", True)
    filled(client, "reports_an_outage").work(jobs, isolate=True, until_empty=True)
    (message,) = jobs.notes("reports_an_outage")
    assert message.startswith("done on ") and message.endswith(": timed out")


def test_a_job_that_has_ended_cannot_act_for_the_next_one(client, jobs):
    filled(client, "keeps_its_job", "ends_the_previous_job").work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("ends_the_previous_job") == [[False, "rejected", False, "written", False]]


def test_a_fork_that_leaves_the_handler_exits_and_cannot_end_the_job(client, jobs):
    queue = filled(client, "forks", "healthy")
    queue.work(jobs, isolate=True, until_empty=True)
    message, status = jobs.notes("forks")
    assert "a forked process cannot end it" in message and status == 0
    assert jobs.notes("healthy") == jobs.notes("loading") and dead_letters(queue) == {}


@pytest.mark.usefixtures("stall_free_clock")
def test_a_child_is_ready_before_its_job_is_claimed(client, jobs, caplog, monkeypatch):
    monkeypatch.setattr(parent, "SLOW_START_SECONDS", 1.2)
    jobs.on_load = "waits"
    queue = filled(client, "healthy")
    with working(queue, jobs, timeout=1):
        eventually(lambda: "still loading the handler after 1.2 s" in caplog.text)
        assert queue.counts().waiting == 1
        jobs.note("go", True)
        eventually(lambda: jobs.notes("healthy"))
    assert dead_letters(queue) == {}


def test_a_stop_does_not_wait_for_a_child_that_is_loading(client, jobs):
    jobs.on_load = "waits"
    queue = filled(client, "healthy")
    with working(queue, jobs, grace=1000):
        eventually(lambda: jobs.notes("loading"))
    assert queue.take(0).attempts == 1


def test_a_child_that_dies_while_it_is_idle_costs_no_attempt(client, jobs):
    queue = filled(client, "healthy")
    with working(queue, jobs):
        eventually(lambda: not queue.size())
        os.kill(*jobs.notes("healthy"), signal.SIGKILL)
        eventually(lambda: not is_running(*jobs.notes("healthy")))
        queue.put("healthy")
        eventually(lambda: not queue.size())
    assert len(set(jobs.notes("healthy"))) == 2


def test_one_death_while_loading_is_not_an_error(client, jobs):
    jobs.on_load = "is_killed_once"
    filled(client, "healthy").work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("healthy") == jobs.notes("loading")[1:]


@pytest.mark.parametrize(
    ("on_load", "message"),
    [
        ("raises", "cannot load the handler: .*Declined: no funds"),
        ("exits_with_a_message", "cannot load the handler: SystemExit: no configuration"),
        ("segfaults", "was killed by SIGSEGV while it loaded the handler"),
    ],
)
def test_a_handler_that_cannot_be_loaded_ends_the_work_without_an_attempt(client, jobs, on_load, message):
    jobs.on_load = on_load
    queue = filled(client, "healthy")
    with pytest.raises(RuntimeError, match=message):
        queue.work(jobs, isolate=True)
    assert queue.take(0).attempts == 1


def test_a_handler_that_cannot_be_pickled_ends_the_work_without_an_attempt(client):
    queue = filled(client, "healthy")
    with pytest.raises(TypeError, match=r"must be picklable; use a function at the top level.*<lambda>"):
        queue.work(lambda job: None, isolate=True)
    assert queue.take(0).attempts == 1


def test_a_child_that_cannot_start_leaves_no_descriptor(client, jobs, monkeypatch):
    def refuse(*_, **__):
        raise BlockingIOError(11, "Resource temporarily unavailable")

    queue = filled(client, "healthy")
    descriptors = len(os.listdir("/dev/fd"))
    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match=r"unavailable; raise the limits"):
        patch.setattr(subprocess, "Popen", refuse)
        queue.work(jobs, isolate=True)
    assert len(os.listdir("/dev/fd")) <= descriptors


@pytest.mark.parametrize(("name", "value", "where"), [("platform", "win32", "Windows"), ("frozen", True, "frozen")])
def test_an_unsupported_platform_is_rejected(client, monkeypatch, name, value, where):
    queue = filled(client)
    with monkeypatch.context() as patch, pytest.raises(zraft.InvalidRequest, match=f"not supported .*{where}"):
        patch.setattr(sys, name, value, raising=False)
        queue.work(print, isolate=True)


def test_a_script_without_a_main_guard_gets_advice(client, node, tmp_path):
    filled(client, "healthy")
    script = tmp_path / "worker.py"
    call = f"zraft.recipes.Queue(zraft.Client({node.endpoint!r}), 'jobs').work(print, isolate=True)"
    script.write_text(f"import zraft, zraft.recipes\n{call}")
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, timeout=50)
    assert done.returncode == 1 and 'under `if __name__ == "__main__":`' in done.stderr.splitlines()[-1]


@pytest.mark.parametrize("arguments", [["worker.py"], ["-m", "worker"]])
def test_a_handler_in_the_script_fails_as_in_a_thread(client, node, tmp_path, arguments):
    queue = filled(client, "any")
    source = Path(isolated_jobs.__file__).read_text().partition("if __name__")[0]
    queue_there = f"Queue(zraft.Client({node.endpoint!r}), 'jobs', max_attempts=1)"
    call = f"{queue_there}.work(Jobs('', '.').raises, isolate=True, until_empty=True)"
    (tmp_path / "worker.py").write_text(f"{source}if __name__ == '__main__':\n    {call}")
    subprocess.run([sys.executable, *arguments], cwd=tmp_path, check=True, timeout=50)
    assert dead_letters(queue) == {"any": "Declined: no funds"}


def test_a_subprocess_inherits_no_descriptor_of_the_child(client, jobs):
    filled(client, "lists_inherited_descriptors").work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("lists_inherited_descriptors") == [[]]


def test_a_child_exits_normally_and_takes_its_subprocesses_along(client, jobs):
    filled(client, "registers_an_exit_handler", "leaves_a_subprocess").work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("exited") == [True] and jobs.notes("subprocess")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_to_all_processes_leaves_running_jobs_their_grace(client, jobs, number):
    queue = filled(client, "terminates_subprocesses", "waits")
    with worker_process(jobs, handle_signals=True, grace=50) as worker:
        eventually(lambda: len(jobs.notes("started")) == 2)
        for pid in (jobs.notes("started")[0], worker.pid):
            os.kill(pid, number)
        jobs.note("go", True)
        assert worker.wait(50) == 0
    assert (queue.size(), dead_letters(queue)) == (0, {})
    assert jobs.notes("terminates_subprocesses") == [[-signal.SIGTERM] * 2]


def test_a_child_survives_sigterm_although_its_worker_does_not_handle_that_yet(client, jobs):
    """Of two queues in one process, the second starts before the first has installed the signal handlers."""
    filled(client, "is_terminated").work(jobs, isolate=True, until_empty=True)
    assert jobs.notes("is_terminated") == jobs.notes("loading")


def test_ctrl_c_without_handle_signals_kills_the_job_and_puts_it_back(client, jobs):
    queue = filled(client, "prints_and_hangs")
    with worker_process(jobs) as worker:
        eventually(lambda: jobs.notes("subprocess"))
        os.killpg(worker.pid, signal.SIGINT)
        assert worker.wait(50) == -signal.SIGINT
    assert queue.take(0).attempts == 1 and "about to hang\n" in (jobs.folder / "output").read_text()


@on_linux
def test_no_child_outlives_a_killed_worker_even_if_that_has_forked(client, jobs):
    filled(client, "holds_the_gil")
    with worker_process(jobs, concurrency=2) as worker:
        eventually(lambda: jobs.notes("subprocess") and len(jobs.notes("loading")) == 2)
        jobs.note("fork", True)
        eventually(lambda: jobs.notes("forked"))
        try:
            worker.kill()
            eventually(lambda: not any(map(is_running, [*jobs.notes("loading"), *jobs.notes("subprocess")])))
        finally:
            os.kill(*jobs.notes("forked"), signal.SIGKILL)


def test_a_handler_cannot_miss_a_loss_while_its_worker_is_paused(client, jobs):
    filled(client, "waits_and_writes")
    with worker_process(jobs, grace=50, ttl=2) as worker:
        eventually(lambda: jobs.notes("started"))
        worker.send_signal(signal.SIGSTOP)
        time.sleep(0.2)
        jobs.note("go", True)
        time.sleep(2)
        worker.send_signal(signal.SIGCONT)
        eventually(lambda: jobs.notes("waits_and_writes"))
    assert jobs.notes("waits_and_writes") == [["rejected", True]]
