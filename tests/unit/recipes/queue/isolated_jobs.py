"""Handlers for child processes, which would take much longer to import a test module. A job's value names its function.

As a script, this is a worker: isolated_jobs.py ENDPOINT FOLDER OPTIONS
"""

import atexit
import contextvars
import ctypes
import json
import multiprocessing
import os
import re
import resource
import signal
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path

import zraft
from zraft.recipes import Item, Queue

tenant = contextvars.ContextVar("tenant", default="nobody")


class Declined(Exception):
    def __len__(self):
        return 0  # as in an exception that is a collection of errors


class Jobs:
    """The handler. A job's function returns what the test should know, and `note` tells it something earlier."""

    def __init__(self, endpoint, folder, on_load=None):
        self.endpoint, self.folder, self.on_load = endpoint, Path(folder), on_load

    def __setstate__(self, state):
        vars(self).update(state)
        self.note("loading", os.getpid())
        if self.on_load:
            getattr(self, self.on_load)(None)

    def __call__(self, job):
        name = job.value.split()[0].decode()
        self.note("started", os.getpid())
        self.note(name, getattr(self, name)(job))

    def note(self, name, value):
        with open(self.folder / name, "a") as file:
            file.write(json.dumps(value) + "\n")

    def notes(self, name):
        path = self.folder / name
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    def wait_for(self, name):
        while not self.notes(name):
            time.sleep(0.01)

    def healthy(self, job):
        return os.getpid()

    def describes(self, job):
        inherited = tenant.get()
        tenant.set("somebody")
        return [isinstance(job, Item), job.id, len(job.value), job.attempts, job.error, job.token, job.lost, inherited]

    def puts_off(self, job):
        return job.queue, job.priority, str(job.due_at), job.release(delay=600)

    def releases_and_rejects(self, job):
        ended = job.reject("hopeless") if self.notes("releases_and_rejects") else job.release()
        return [job.attempts, ended, job.release()]

    def waits(self, job):
        self.wait_for("go")

    def raises(self, job):
        raise Declined("no funds")

    def raises_unless_first(self, job):
        if len(self.notes("loading")) > 1 and not self.notes("go"):
            self.raises(job)

    def waits_unless_first(self, job):
        if len(self.notes("loading")) > 1:
            self.waits(job)

    def fails_with_an_orphan(self, job):
        self.note("subprocess", int(subprocess.check_output("sleep 60 >/dev/null & echo $!", shell=True)))
        self.raises(job)

    def fails_after_done(self, job):
        job.done()
        self.fails_with_an_orphan(job)

    def leaves_a_zombie(self, job):
        os.waitid(os.P_PID, os.spawnlp(os.P_NOWAIT, "true", "true"), os.WEXITED | os.WNOWAIT)

    def uses_a_pool(self, job):
        with multiprocessing.get_context("forkserver").Pool(1) as pool:
            pool.apply(os.getpid)

    def leaves_a_session(self, job):
        self.reader = subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True)
        self.note("subprocess", self.reader.pid)

    def recycles(self, job):
        job.done()
        sys.exit(int(job.value.split()[1]))

    def runs_out_of_memory(self, job):
        raise MemoryError

    def leaks_all_memory(self, job):
        traceback.walk_tb = self.runs_out_of_memory
        raise MemoryError

    def hangs_deep_down(self, job, depth=150):
        return self.hangs_deep_down(job, depth - 1) if depth else self.waits(job)

    def lists_inherited_descriptors(self, job):
        program = "import os; print(*(fd for fd in range(3, 256) if os.path.exists(f'/dev/fd/{fd}')))"
        return subprocess.check_output([sys.executable, "-Sc", program], close_fds=False, text=True).split()

    def is_interrupted(self, job):
        raise KeyboardInterrupt

    def exits(self, job):
        threading.Thread(target=time.sleep, args=[60]).start()
        sys.exit(3)

    def exits_normally(self, job):
        sys.exit()

    def exits_with_a_message(self, job):
        sys.exit("no configuration")

    def is_killed(self, job):
        os.kill(os.getpid(), signal.SIGKILL)

    def is_killed_once(self, job):
        if len(self.notes("loading")) == 1:
            self.is_killed(job)

    def is_terminated(self, job):
        os.kill(os.getpid(), signal.SIGTERM)
        return os.getpid()

    def segfaults(self, job):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        ctypes.string_at(0)

    def dies_beside_a_fork(self, job):
        if not (pid := os.fork()):
            time.sleep(60)
        self.note("subprocess", pid)
        os._exit(4)

    def forks(self, job):
        if pid := os.fork():
            return os.waitpid(pid, 0)[1]
        try:
            job.done()
        except zraft.InvalidRequest as error:
            return str(error)

    def holds_the_gil(self, job):
        self.leaves_a_subprocess(job)
        re.match(r"(a+)+$", "a" * 80 + "b")

    def leaves_a_subprocess(self, job):
        self.note("subprocess", subprocess.Popen(["sleep", "60"]).pid)

    def holds_the_gil_for_a_while(self, job):
        ctypes.PyDLL(None).sleep(3)

    def sleeps(self, job):
        time.sleep(3)

    def prints_and_hangs(self, job):
        print("about to hang")
        self.holds_the_gil(job)

    def registers_an_exit_handler(self, job):
        atexit.register(self.note, "exited", True)

    def terminates_subprocesses(self, job):
        program = subprocess.run(["sh", "-c", "kill $$; sleep 5"])
        fork = multiprocessing.get_context("fork").Process(target=signal.raise_signal, args=[signal.SIGTERM])
        fork.start()
        fork.join()
        return [program.returncode, fork.exitcode]

    def writes(self, job):
        with zraft.Client([self.endpoint]) as client:
            try:
                client.set("effect", "", fence=job)
            except zraft.LockLost:
                return ["rejected", job.lost]
        return ["written", job.lost]

    def waits_and_writes(self, job):
        self.waits(job)
        return self.writes(job)

    def stops_when_lost(self, job):
        while not job.lost:
            time.sleep(0.01)
        return self.writes(job)

    def ends_early(self, job):
        results = [job.done(), job.done()]
        time.sleep(0.3)
        return [*results, *self.writes(job)]

    def gives_back(self, job):
        try:
            raise Declined("try later")
        except Declined:
            was_held = job.give_back()
        time.sleep(0.3)
        return [was_held, os.getpid()]

    def fails_in_a_block(self, job):
        with job:
            self.raises(job)

    def keeps_its_job(self, job):
        self.kept = job

    def ends_the_previous_job(self, job):
        return [self.kept.done(), *self.writes(self.kept), *self.writes(job)]

    def reports_an_outage(self, job):
        self.waits(job)
        try:
            job.done()
        except (zraft.Unavailable, zraft.OutcomeUnknown) as error:
            return str(error)


def fork_on_request(jobs):
    jobs.wait_for("fork")
    if not (pid := os.fork()):
        time.sleep(60)
        os._exit(0)
    jobs.note("forked", pid)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell ignores it in background commands
    handler = Jobs(*sys.argv[1:3])
    options = json.loads(sys.argv[3])
    threading.Thread(target=fork_on_request, args=[handler], daemon=True).start()
    with zraft.Client([handler.endpoint]) as worker:
        queue = Queue(worker, "jobs", ttl=options.pop("ttl", 10), max_attempts=1)
        queue.work(handler, isolate=True, until_empty=True, **options)
