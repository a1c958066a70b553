"""A mirror loads a consistent state from released nodes, although those of 0.1.0 cannot read past revisions."""

from tests.compatibility.released import Cluster
from zraft.client import pages
from zraft.recipes import Mirror


def test_a_load_replays_writes_between_its_pages(released_code, monkeypatch):
    def interrupt(page):
        def interrupted(read, revision, max_bytes, found, stale):
            if found == 1:
                other.set("c/a", "new")
                other.delete("c/b")
                other.set("elsewhere", "")
            return page(read, revision, max_bytes, found, stale)

        return interrupted

    monkeypatch.setattr(pages, "PAGE_ENTRIES", 1)
    for name in ("page_request", "_old_page"):
        monkeypatch.setattr(pages, name, interrupt(getattr(pages, name)))
    with Cluster(released_code, nodes=1) as cluster:
        cluster.start()
        with cluster.client(timeout=15) as client, cluster.client(timeout=15) as other:
            client.set_many({"c/a": "old", "c/b": "old"})
            calls = []
            with Mirror(client, "c/", on_change=calls.append) as config:
                assert config.snapshot() == {b"c/a": b"new"}
                assert config.wait_for(other.set("elsewhere", ""), 15) and not calls
