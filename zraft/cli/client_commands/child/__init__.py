"""Runs the user's command for `zraft-cli lock`, `elect` and `watch`, in a process group that cannot outlive them."""
