"""Options, errors, files and output formats that several programs use."""
