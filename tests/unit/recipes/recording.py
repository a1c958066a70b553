"""Records the arguments with which a method is called."""


def record_calls(monkeypatch, owner, name):
    calls = []
    method = getattr(owner, name)

    def recording(*arguments):
        calls.append(arguments)
        return method(*arguments)

    monkeypatch.setattr(owner, name, recording)
    return calls
