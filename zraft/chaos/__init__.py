"""Chaos testing: injects faults into a live cluster, records what clients observe, and checks the history."""
