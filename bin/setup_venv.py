"""Creates `.venv` in the checkout on first use, and runs the programs in bin/ from it.

The interpreter is the one that ZRAFT_PYTHON or the command line names, or that of an activated environment. Otherwise
it is `python3`, or a faster build of the same version on the PATH. `.venv` is rebuilt if its interpreter was removed,
or upgraded to another minor version. Without `ensurepip`, as on Debian without python3-venv, pip is downloaded with
pip3, uv or apt-get, and installed only in `.venv`. If none of them works, the error names the system package.

This module uses only the standard library and Python 3.6 syntax, so that an old Python can still print a helpful error.
Slow imports are deferred until set-up is needed, to keep normal startup fast.
"""

import os
import sys
from binascii import crc32  # hashlib takes longer to import than all the rest

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
VENV = os.path.join(ROOT, ".venv")
VENV_PYTHON = os.path.join(VENV, "bin", "python")
VENV_CLI = os.path.join(VENV, "bin", "zraft-cli")
MARKER = os.path.join(VENV, "zraft-set-up-finished")
LOG = os.path.join(VENV, "zraft-set-up.log")
LOCK = os.path.join(ROOT, ".venv.lock")
MIN_PYTHON = (3, 10)
PYTHON_VARIABLE = "ZRAFT_PYTHON"

EXTRAS = {"plain": [], "docs": [], "web": [], "etcd": ["web"], "test": ["docs", "web", "etcd"]}
"""The extras from setup.cfg, with the others that each one includes. "plain" means no extra."""

CHECK_SECTIONS = (b"tool:pytest", b"tool.ruff", b"tool.mypy", b"[tool.mypy")
"""The sections of setup.cfg and pyproject.toml that do not affect the installation."""

# An older wheel beats a build from source: the latest cryptography has no wheel for Intel Macs.
PIP_OPTIONS = ["--disable-pip-version-check", "--no-input", "--retries", "2", "--prefer-binary"]
PYPI = "https://pypi.org/simple"

_PIP_DOWNLOAD = " ".join(["download"] + PIP_OPTIONS + ["pip"])
_APT_DOWNLOAD = "download python3-pip-whl && dpkg-deb --extract *.deb ."
_PRIVATE_APT = 'apt-get -o Dir::State::Lists="$PWD" -o Dir::Cache="$PWD" -o Acquire::Retries=0'
PIP_SOURCES = [
    ("pip3", f"pip3 {_PIP_DOWNLOAD}"),
    ("uv", f'uv tool run --python "$0" pip {_PIP_DOWNLOAD}'),
    # The system's package lists may be missing or outdated, and only root can update those.
    ("apt-get", f"apt-get {_APT_DOWNLOAD} || {{ {_PRIVATE_APT} update; {_PRIVATE_APT} {_APT_DOWNLOAD}; }}"),
]
"""Package tools, each with a shell command that puts pip's wheel below the working directory. $0 is the interpreter.

Unlike a direct download, they use the machine's mirrors, proxies and certificates. None of them needs root.
"""

NO_NETWORK_SIGNS = (
    "NewConnectionError",
    "ConnectTimeoutError",
    "ReadTimeoutError",
    "ProxyError",
    "SSLError",
    "Temporary failure in name resolution",
)

PROBE = """
import sys
sys.path = list(filter(None, sys.path))  # the working directory may have modules with these names
import json, os, sysconfig
try:
    import ensurepip
except ImportError:
    ensurepip = None
base = getattr(sys, "base_prefix", sys.prefix)
print(json.dumps({
    "executable": sys.executable if sys.prefix == base else os.path.realpath(sys.executable),
    "name": "python%d.%d%s" % (sys.version_info[0], sys.version_info[1], getattr(sys, "abiflags", "")),
    "version": sys.version_info[:3],
    "prefix": os.path.realpath(base),
    "options": sysconfig.get_config_var("CONFIG_ARGS") or "",
    "has_ensurepip": bool(ensurepip),
}))
"""
"""Describes an interpreter. It runs on Python 2 too, so that the error can name the version."""


class SetUpFailed(Exception):
    """Set-up failed. The message is one line with the cause and the remedy."""


def run(program):
    """Run the installed program in place of this script, creating the virtualenv first if necessary.

    This avoids `python -m`, which would search the current directory for modules first.
    """
    if program in ("zraft-node", "zraft-etcd", "zraft-web"):
        _block_sighup_without_terminal()
    ensure_venv(extra_for(program, sys.argv[1:]))
    if program == "zraft-cli" and not os.environ.get("PYTHONPATH") and os.path.samefile(sys.executable, VENV_PYTHON):
        _run_cli_here()
    else:
        os.execv(VENV_PYTHON, [VENV_PYTHON, os.path.join(VENV, "bin", program)] + sys.argv[1:])


def _run_cli_here():
    """Run zraft-cli with the packages of `.venv`. Starting the same interpreter again would add a quarter to `get`."""
    import site

    own = site.getsitepackages() + [site.getusersitepackages()]
    # Python appends its package directories, and all that their .pth files add, to the standard library.
    end = next((at for at, path in enumerate(sys.path) if path in own), len(sys.path))
    sys.executable, sys.prefix, sys.exec_prefix = VENV_PYTHON, VENV, VENV
    sys.path[end:] = site.getsitepackages([VENV]) + [ROOT]
    from zraft.cli.main import main

    main()


def _block_sighup_without_terminal():
    """Keep a reload request from killing a service before the program has installed its handler."""
    import signal

    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError:
        if hasattr(signal, "SIGHUP"):
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])


def extra_for(program, arguments):
    """Return the extra that this command needs."""
    starts_gateways = program == "zraft-cluster" and any(argument.startswith("--etcd") for argument in arguments)
    if program == "zraft-etcd" or starts_gateways:
        return "etcd"
    return "web" if program == "zraft-web" or (program == "zraft-cluster" and "--web" in arguments) else "plain"


def ensure_venv(extra):
    """Make sure that `.venv` has zraft and this extra. On failure, exit with a one-line error and status 1."""
    try:
        if not _is_finished(extra):
            _set_up(extra)
    except SetUpFailed as failure:
        sys.exit(f"zraft set-up failed: {failure}")
    except OSError as error:
        sys.exit(f"zraft set-up failed: {error.filename or ROOT}: {error.strerror}")
    except KeyboardInterrupt:
        sys.exit("zraft set-up: interrupted; the next command starts over")


def _is_finished(extra):
    """Return whether `.venv` has this extra, and is up to date."""
    fingerprint, installed = _read_marker()
    # `uv sync` uninstalls zraft, but leaves the marker.
    is_current = os.path.exists(VENV_PYTHON) and os.path.exists(VENV_CLI) and fingerprint == _fingerprint()
    return is_current and _combine(installed, extra) == installed and _has_requested_python()


def _has_requested_python():
    """Return whether the existing `.venv` runs on the interpreter that ZRAFT_PYTHON names, if it is set."""
    requested = os.environ.get(PYTHON_VARIABLE)
    if not requested or os.path.realpath(requested) == os.path.realpath(VENV_PYTHON):
        return True
    # The name may be on the PATH, or belong to a wrapper script such as pyenv's.
    wanted, current = _requested_python(), _probe(VENV_PYTHON)
    return current is not None and (wanted.prefix, wanted.name) == (current.prefix, current.name)


def _combine(*extras):
    """Return the fewest extras that include all of these, in the form "docs,web"."""
    names = set(",".join(extras).split(","))
    included = {"plain"}.union(*(EXTRAS[name] for name in names))
    return ",".join(sorted(names - included)) or "plain"


def _read_marker():
    """Return the fingerprint and the extras of the last finished set-up, or two Nones."""
    try:
        with open(MARKER, encoding="utf-8") as marker:
            fingerprint, installed = marker.read().split()
    except (OSError, ValueError):
        return None, None
    return (fingerprint, installed) if set(installed.split(",")) <= set(EXTRAS) else (None, None)


def _fingerprint():
    """Return a checksum of all that decides what is installed."""
    checksum = crc32(os.fsencode(ROOT))  # a virtualenv that was moved still imports from its old place
    # A system upgrade can point the link at another version, such as python3.13, which has its own package directory.
    checksum = crc32(os.fsencode(os.path.basename(os.path.realpath(VENV_PYTHON))), checksum)
    for name in ("setup.cfg", "pyproject.toml"):
        with open(os.path.join(ROOT, name), "rb") as file:
            for section in (b"\n" + file.read()).split(b"\n["):
                if not section.startswith(CHECK_SECTIONS):
                    checksum = crc32(b"\0" + section.strip(), checksum)
    return f"{checksum:08x}"


def _set_up(extra):
    from tempfile import TemporaryDirectory

    if not hasattr(os, "fork"):
        raise SetUpFailed("the scripts in bin/ need Linux or macOS; on Windows, `pip install .` installs zraft-cli")
    with open(LOCK, "ab") as lock, TemporaryDirectory(prefix="zraft-set-up-") as downloads:
        _take_lock(lock)
        if _is_finished(extra):
            return
        # Choose and download first, so that a failure leaves a working `.venv` alone.
        python = None if _is_usable_venv() and _has_requested_python() else _choose_python()
        needs_pip = python or not _has_pip()  # `uv venv` installs none
        _report(f"preparing {VENV} ({_reason(extra, python)}; takes up to a minute)")
        pip_installer = _pip_installer(python or _describe(VENV_PYTHON), downloads, lock) if needs_pip else None
        # Updating only a smaller extra would leave another set-up to each program that needs more.
        fingerprint, installed = _read_marker()
        extra = _combine(extra, installed or extra)
        if os.path.exists(MARKER):
            os.remove(MARKER)
        if python:
            _report(f"creating the virtualenv with {python.executable}")
            _prepare("python -m venv", [python.executable, "-I", "-m", "venv", "--clear", "--without-pip", VENV], lock)
        if needs_pip:
            _report("installing pip in the virtualenv")
            _prepare("pip's installer", pip_installer, lock)
        try:
            _install(extra, lock)
        except SetUpFailed:
            if not python and fingerprint == _fingerprint():
                _write_marker(installed)  # only an extra was missing, so the other commands still work, even offline
            raise
        _write_marker(extra)
        _report("finished")


def _reason(extra, new_python):
    fingerprint, installed = _read_marker()
    if installed is None:
        return "first use"
    if new_python:
        return f"{PYTHON_VARIABLE} names another Python" if _is_usable_venv() else "its Python was removed or upgraded"
    if fingerprint != _fingerprint():
        return "the checkout has moved, or setup.cfg or pyproject.toml has changed"
    if not os.path.exists(VENV_CLI):
        return "zraft was uninstalled from it"
    return f"this command needs zraft[{extra}]"


def _choose_python():
    """Return the description of the interpreter for a new `.venv`."""
    python = _requested_python() or _describe(sys.executable)
    if tuple(python.version[:2]) < MIN_PYTHON:
        raise SetUpFailed(_too_old(python))
    faster = None if _is_optimized(python) or _is_explicit_choice() else _optimized_build(python.name)
    if faster:
        _report(
            f"using {faster.executable}, because python3 was built without optimizations; "
            f"set {PYTHON_VARIABLE}=python3 to override"
        )
    return faster or python


def _requested_python():
    requested = os.environ.get(PYTHON_VARIABLE)
    if not requested:
        return None
    python = _probe(requested)
    if python is None:
        raise SetUpFailed(f"{PYTHON_VARIABLE}={requested} is not a working Python; give the path of one, or unset it")
    return python


def _describe(program):
    python = _probe(program)
    if python is None:
        raise SetUpFailed(f"{program} failed to start; set {PYTHON_VARIABLE} to the path of another Python")
    return python


def _probe(program):
    """Return the fields that PROBE prints, or None if the program is not a working Python."""
    import json
    import subprocess
    from types import SimpleNamespace

    try:
        command = [program, "-c", PROBE]
        environment = dict(os.environ, PYTHONSAFEPATH="1")  # since 3.13, `-c` imports a module before it runs the code
        streams = {"stdin": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        output = subprocess.check_output(command, env=environment, timeout=30, **streams)
        return SimpleNamespace(**json.loads(output.splitlines()[-1]))
    except (OSError, subprocess.SubprocessError, ValueError, TypeError, IndexError):
        return None


def _is_optimized(python):
    """Return whether the interpreter was built with profile-guided optimization. A timing would be too noisy to tell.

    Linux distributions optimize theirs, in /usr, but Debian's reports the options of its separate shared library.
    """
    return "--enable-optimizations" in python.options or python.prefix == "/usr"


def _is_explicit_choice():
    """Return whether the user chose the interpreter, instead of leaving it to the first line of the script."""
    import shutil

    is_activated = sys.prefix != sys.base_prefix
    return bool(os.environ.get(PYTHON_VARIABLE)) or is_activated or sys.executable != shutil.which("python3")


def _optimized_build(name):
    """Return a usable optimized interpreter with this name, such as python3.11, from the PATH, or None.

    Another version would override a choice that is invisible here, such as `pyenv local`, and the user's own programs
    run in `.venv` too.
    """
    for directory in filter(os.path.isabs, os.get_exec_path()):
        python = _probe(os.path.join(directory, name))
        if python and python.name == name and python.has_ensurepip and _is_optimized(python):
            return python
    return None


def _too_old(python):
    import shutil

    names = [f"python3.{minor}" for minor in range(29, MIN_PYTHON[1] - 1, -1)]
    newest = next(filter(None, map(_probe, filter(shutil.which, names))), None)
    hint = f"set {PYTHON_VARIABLE}={newest.executable}" if newest else "install one"
    return (
        f"zraft needs Python {MIN_PYTHON[0]}.{MIN_PYTHON[1]} or newer and {python.executable} is "
        f"{'.'.join(map(str, python.version))}; {hint}, then run this again"
    )


def _take_lock(lock):
    """Take the set-up lock. pip inherits it, so it stays held even if pip outlives this process."""
    import fcntl

    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        _report("another command is running the set-up; waiting for it to finish")
        fcntl.flock(lock, fcntl.LOCK_EX)


def _is_usable_venv():
    """Return whether `.venv` has a supported Python. After an upgrade, that version has no package directory there."""
    return _succeeds_in_venv(
        f"import os, site, sys; assert sys.version_info >= {MIN_PYTHON!r} and sys.prefix != sys.base_prefix; "
        "assert any(map(os.path.isdir, site.getsitepackages([sys.prefix])))"
    )


def _has_pip():
    """Return whether pip is completely installed. Its RECORD is written last, so an interrupted set-up leaves none."""
    return _succeeds_in_venv("import pip, importlib.metadata as m; assert m.distribution('pip').read_text('RECORD')")


def _succeeds_in_venv(code):
    import subprocess

    try:
        return subprocess.call([VENV_PYTHON, "-I", "-c", code], stderr=subprocess.DEVNULL) == 0
    except OSError:
        return False


def _pip_installer(python, downloads, lock):
    """Return a command that installs pip in `.venv` offline. Debian and Ubuntu package ensurepip separately."""
    import shutil
    from pathlib import Path

    if python.has_ensurepip:
        return [VENV_PYTHON, "-I", "-m", "ensurepip", "--default-pip"]
    for tool, script in PIP_SOURCES:
        if not shutil.which(tool):
            continue
        _report(f"{python.executable} has no ensurepip; downloading pip with {tool}")
        directory = Path(downloads, tool)
        directory.mkdir()
        _, output = _run(["sh", "-c", f'cd "$1" || exit; {script}', python.executable, str(directory)], lock, None)
        for wheel in directory.rglob("pip-*.whl"):
            install = ["-I", f"{wheel}/pip", "--isolated", "install"]
            status, output = _run([python.executable, *install, "--help"], lock, None)  # it may be for another Python
            if status == 0:
                return [VENV_PYTHON, *install, *PIP_OPTIONS, "--no-index", "--ignore-installed", str(wheel)]
        _report(f"{tool} provided no working pip: {output[-1] if output else 'no output'}")
    raise SetUpFailed(
        f"{python.executable} cannot create virtualenvs because ensurepip is missing; on Debian or Ubuntu: "
        f"apt install {python.name}-venv, then run this again"
    )


def _prepare(name, command, lock):
    """Run one step of the virtualenv's creation."""
    status, output = _run(command, lock, None)
    if status != 0:
        last = output[-1] if output else "no output"
        raise SetUpFailed(f"{name} exited with status {status}: {last}; remove {VENV}, then run this again")


def _install(extra, lock):
    suffix = "" if extra == "plain" else f"[{extra}]"
    _report(f"installing zraft{suffix} and its dependencies")
    if extra == "test" and _install_with_uv(ROOT + suffix, lock):
        return
    status, output = _run(_pip_install("--editable", ROOT + suffix), lock, LOG)
    if status == 0:
        return
    if any(sign in line for line in output for sign in NO_NETWORK_SIGNS):
        raise SetUpFailed(f"pip could not fetch packages; check the network, then run this again (details: {LOG})")
    errors = [line for line in output if line.startswith("ERROR")] or output or ["no output"]
    raise SetUpFailed(f"pip exited with status {status}: {errors[-1]} (details: {LOG})")


def _pip_install(*arguments):
    """Run pip through this file. `-m` would import from the working directory, and `-I` would ignore PYTHONPATH."""
    return [VENV_PYTHON, os.path.abspath(__file__), "pip", "install", *PIP_OPTIONS, *arguments]


def _install_with_uv(target, lock):
    """Try to install with uv, which resolves the many test dependencies much faster. Return whether it worked."""
    status, output = _run(_pip_install("uv>=0.13"), lock, LOG)
    # uv does not read pip's configuration, so it would bypass a private index.
    has_own_index = any(line.startswith("Looking in indexes") and PYPI not in line for line in output)
    if status != 0 or has_own_index:
        return False
    # Like pip, trust the system's certificates, which include those of a company's proxy.
    command = [os.path.join(VENV, "bin", "uv"), "pip", "install", "--system-certs", "--python", VENV_PYTHON]
    return _run(command + ["--editable", target], lock, LOG)[0] == 0


def _run(command, lock, log):
    """Run `command`, echoing pip's progress. Return its exit status and output lines."""
    import subprocess

    lines = []
    process = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        pass_fds=(lock.fileno(),),
    )
    for raw in process.stdout:
        line = raw.decode("utf-8", "replace").rstrip()
        if line.startswith(("Collecting ", "Installing collected", "  Downloading ")):
            _report(line.strip()[:100])
        if line.strip():
            lines.append(line.strip())
    status = process.wait()
    if log is not None:
        with open(log, "w", encoding="utf-8") as file:
            file.write("\n".join(lines) + "\n")
    return status, lines


def _write_marker(extra):
    temporary = MARKER + ".new"
    with open(temporary, "w", encoding="utf-8") as file:
        file.write(f"{_fingerprint()} {extra}\n")
    os.replace(temporary, MARKER)


def _report(text):
    sys.stderr.write(f"zraft set-up: {text}\n")
    sys.stderr.flush()


if __name__ == "__main__":  # see `_pip_install`
    import runpy

    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
