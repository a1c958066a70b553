"""Fault injection. Start with `schedule`, which decides when each fault begins and ends."""
