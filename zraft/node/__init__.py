"""The node process. Start reading at `process`."""
