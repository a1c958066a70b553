"""The HTML reports of zraft-chaos and zraft-bench: the page, its statistics, and the charts that both have."""
