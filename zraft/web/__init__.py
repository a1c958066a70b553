"""The web console: an HTTP server, and the page that it serves from `static`. Requires the `web` extra.

`zraft-web` is an ordinary client in its own process, which polls each node's status once for all tabs, and derives
rates and events from the differences (`sampler`). The page is plain ES modules in `static`, with no build step. One
middleware, `security`, checks every request. It enforces `--read-only` by method, so a GET handler must never change
anything.
"""
