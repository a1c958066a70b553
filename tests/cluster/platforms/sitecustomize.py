"""Makes Python on Linux look like the platform in SIMULATED_PLATFORM, `macos` or `windows`, by hiding what it lacks."""

# These detect the real platform when they are imported, so that has to come first.
import _socket
import asyncio
import errno
import multiprocessing.connection  # noqa: F401
import os
import select
import selectors
import signal
import socket
import sys
import time

import zmq  # noqa: F401

LINUX_ONLY = {
    os: "fdatasync posix_fadvise posix_fallocate sched_getaffinity sched_setaffinity pidfd_open pipe2 eventfd O_DIRECT",
    select: "epoll",
    socket: "SOCK_NONBLOCK SOCK_CLOEXEC TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK MSG_MORE",
    signal: "SIGPWR SIGRTMIN SIGRTMAX sigtimedwait sigwaitinfo pidfd_send_signal",
    time: "CLOCK_BOOTTIME",
}
UNIX_ONLY = {
    os: "fork register_at_fork killpg getpgrp getpgid setpgid setsid tcgetpgrp getuid geteuid sysconf statvfs pread "
    "pwrite fchmod chown uname mkfifo O_DIRECTORY O_NONBLOCK O_CLOEXEC WNOHANG",
    select: "poll PIPE_BUF",
    socket: "AF_UNIX MSG_DONTWAIT",
    signal: "SIGHUP SIGQUIT SIGKILL SIGSTOP SIGCONT SIGCHLD SIGUSR1 SIGUSR2 SIGPIPE SIGALRM SIGTSTP SIGTTIN SIGTTOU "
    "SIGWINCH SIGBUS SIGTRAP SIGSYS SIGXCPU SIGXFSZ pthread_sigmask setitimer alarm",
    time: "CLOCK_MONOTONIC clock_gettime",
}
UNIX_MODULES = ("fcntl", "resource", "termios", "tty", "pty", "pwd", "grp")


def hide(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            vars(module).pop(name, None)
            if module is socket:
                vars(_socket).pop(name, None)


def refuse_proc(path):
    if str(path).startswith(("/proc", "/sys/")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))


def stat(path, *, real=os.stat, **options):
    refuse_proc(path)
    return real(path, **options)


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        refuse_proc(arguments[0])


def open_only_files(path, *arguments, real=os.open, **options):
    if os.path.isdir(path):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
    return real(path, *arguments, **options)


hide(LINUX_ONLY)  # `selectors` keeps its reference to epoll, which stands in for kqueue
os.stat = stat
sys.addaudithook(audit)

if os.environ["SIMULATED_PLATFORM"] == "windows":
    import shutil
    import tempfile
    import types

    import click.core

    click.core.os = types.SimpleNamespace(**{**vars(os), "name": "nt"})  # makes it expand the arguments
    hide(UNIX_ONLY)
    sys.modules.update(dict.fromkeys(UNIX_MODULES))
    selectors.DefaultSelector = selectors.SelectSelector
    socket.socketpair = lambda real=_socket.socketpair: tuple(socket.socket(fileno=end.detach()) for end in real())
    del _socket.socketpair
    os.open = open_only_files
    tempfile._O_TMPFILE_WORKS = shutil._use_fd_functions = False
    shutil._rmtree_impl = shutil._rmtree_unsafe

    class ProactorEventLoop(asyncio.SelectorEventLoop):
        add_reader = asyncio.AbstractEventLoop.add_reader

    asyncio.ProactorEventLoop = ProactorEventLoop
