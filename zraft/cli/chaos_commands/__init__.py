"""The commands of `zraft-chaos`."""
