"""Stand-ins for `python3 -m venv` and pip. The virtualenvs and their scripts are real, but nothing is downloaded."""

import shutil
import sys
import sysconfig
from pathlib import Path

import msgpack

from tests.cluster.runbooks.stand_in import Failed, StandIn, install

PROGRAMS = {"zraft-cli": "main", "zraft-node": "node", "zraft-etcd": "etcd"}
EXTRAS = {"": [], "web": ["aiohttp"], "etcd": ["aiohttp", "protobuf"]}


def install_python(directory, script, name="python3", version=sys.version_info[:2]):
    """Install a Python that runs `-c` as if it had this version, and `script` for anything else."""
    check = f'exec "{sys.executable}" -IS -c "import sys; sys.version_info = {version}; $3"'
    install(directory, name, f"[[ $2 != -c ]] || {check}\n{script}")


class Packages:
    """Installs `python3` in `programs`. Without `has_index`, every installation fails."""

    def __init__(self, programs):
        self.has_index = True
        self.pip = StandIn(programs, "pip", self._install)
        install(programs, "venv-pip", f'exec "{programs}/pip" "${{0%/bin/pip}}" "$@"')
        venv = f'"{sys.executable}" -m venv --without-pip "${{@: -1}}"'
        install_python(programs, f'[[ $* == *"-m venv "* ]] && {venv} && cp "{programs}/venv-pip" "${{@: -1}}/bin/pip"')

    def _install(self, arguments, _streams):
        environment, command, source, *others = arguments
        assert command == "install"
        checkout, _, extras = source.removesuffix("]").partition("[")
        built = Path(checkout, "build/lib")
        assert not built.exists(), "setuptools would also install the modules of the previous build"
        built.mkdir(parents=True)
        if not self.has_index:
            raise Failed("error: the package index is not reachable")

        [packages] = Path(environment).glob("lib/python*/site-packages")
        (packages / "zraft").symlink_to(Path(checkout, "zraft").resolve())
        (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
        # zraft-env recognizes the processes of an environment by the native libraries that they have loaded from it.
        shutil.copytree(msgpack.__path__[0], packages / "msgpack")
        for name in {"zraft", *(name for extra in extras.split(",") for name in EXTRAS[extra]), *others}:
            (packages / f"{name}-1.0.dist-info").mkdir()
        for name, module in PROGRAMS.items():
            script = Path(environment, "bin", name)
            script.write_text(f"#!{environment}/bin/python\nfrom zraft.cli.{module} import main\nmain()\n")
            script.chmod(0o755)
