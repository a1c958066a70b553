"""zraft's own tests. docs/internals/testing.md says how to run and write them.

- `unit/`: mirrors `zraft/`. A file's name begins with its module, its public class or, if it spans modules, its
  package. The topic follows, in `raft/` often a section of the Raft paper.
- `unit/fuzz/`: mutated input for the parsers of all packages.
- `unit/repository/`: import rules, the manual and its site, and the deployment files.
- `simulation/`: whole clusters in virtual time, and scenarios.
- `cluster/`: real processes, including the commands and examples of the manual.
- `cluster/runbooks/`: the commands of the operators' guides; `--long` also repeats and interrupts each step, as an
  operator may.
- `cluster/tutorials/`: the tutorials; `--long` follows each twice on one cluster, because a reader may start over.
- `docs/`: the generators of the API and command references.
- `web/`: the web console; its browser tests run with `--all`, and need Chromium; one with `--long` needs Firefox and
  geckodriver.
- `interop/`: etcd clients and Prometheus; skipped if they are not installed.
- `compatibility/`: the stored data of every release, and the programs and nodes of the previous one; skipped without
  the git history.
"""
