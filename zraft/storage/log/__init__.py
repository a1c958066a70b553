"""The write-ahead log, which stores entry batches and the hard state in segment files."""
