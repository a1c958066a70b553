"""Opens the data view in a browser, and finds its controls."""

from urllib.parse import quote

MARKUP = "<img src=x onerror=alert(1)>"


def browse(page, console, prefix="", tab="keys"):
    page.goto(f"{console.url}#/data/{tab}?prefix={quote(prefix)}")


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)
