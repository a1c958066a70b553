"""Cluster benchmarks: load generation, latency, CPU time per thread, and the stages of a write."""
