"""A user's program with the syntax and types of Python 3.12 to 3.15, for every place where zraft inspects code."""
