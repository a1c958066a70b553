"""The actor that runs the Raft core, and its bookkeeping for clients and other actors. Start with `actor`."""
