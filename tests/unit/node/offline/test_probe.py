"""How long a recovery waits for the other members."""

from types import SimpleNamespace

from zraft.node.offline import probe


def test_it_waits_for_slow_members_and_asks_starting_ones_again(monkeypatch):
    roles, calls = ["recovering", "joining"], []

    def survey(_deadline, **options):
        calls.append(options)
        return [{"node": "n2", "role": roles.pop(0)}]

    thread = SimpleNamespace(survey=survey, request_stop=lambda: None, join=lambda: None)
    monkeypatch.setattr(probe, "ClientThread", lambda *_arguments: thread)
    monkeypatch.setattr(probe, "POLL_SECONDS", 0)
    [status] = probe._statuses(SimpleNamespace(auth_dir=None), ["tcp://127.0.0.1:7102"], 60)
    assert status["role"] == "joining" and calls == [{"all_members": True, "waits_for_all": True}] * 2
