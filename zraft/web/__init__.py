"""The web console: an HTTP server, and the page that it serves from `static`. Requires the `web` extra."""
