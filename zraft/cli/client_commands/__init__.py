"""The commands of `zraft-cli`, grouped much as its --help lists them. `child` runs the commands of its users."""
