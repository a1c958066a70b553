"""The switches and the loads of `fast_paths.py`."""
