"""Drives the Chromium on PATH with Playwright, which therefore downloads no browser."""

import shutil
from contextlib import closing, contextmanager

from playwright.sync_api import expect, sync_playwright

PROGRAMS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
"""The headless shell opens a page with a tenth of the CPU time, because it has no window."""
EXECUTABLE = next(filter(None, map(shutil.which, PROGRAMS)), None)
FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-proxy-server",
    # Despite those flags, Chromium looks up Google's account, update and autofill hosts.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.*, EXCLUDE ::1",
]


@contextmanager
def chromium():
    expect.set_options(timeout=30_000)  # for busy machines
    with (
        sync_playwright() as playwright,
        closing(playwright.chromium.launch(executable_path=EXECUTABLE, args=FLAGS)) as browser,
    ):
        yield browser


def record_errors(page, errors):
    """Append uncaught exceptions and console errors, which include CSP violations, to `errors`."""

    def on_console(message):
        url = message.location["url"]
        # Chromium also logs the API errors that the page handles, such as an edit conflict.
        is_handled = "/api/" in url and message.text.startswith("Failed to load") and "of 500" not in message.text
        if message.type == "error" and not is_handled:
            errors.append(f"{url}: {message.text}")

    page.on("console", on_console)
    page.on("pageerror", lambda error: errors.append(error.stack or error.message))
