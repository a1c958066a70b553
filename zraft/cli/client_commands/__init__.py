"""The commands of `zraft-cli`."""
