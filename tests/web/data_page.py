"""Opens the data view in a browser, and finds its controls."""

from urllib.parse import quote

from playwright.sync_api import expect

MARKUP = "<img src=x onerror=alert(1)>"


def browse(page, console, prefix="", tab="keys"):
    page.goto(f"{console.url}#/data/{tab}?prefix={quote(prefix)}")


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)


def field(page, name="Value"):
    return page.get_by_role("textbox", name=name, exact=True)


def submit(page, name="Save"):
    button(page, name).click()
    expect(page.locator("dialog")).to_have_count(0)


def restore(page):
    button(page, "Restore").click()
    page.get_by_role("dialog", name="Restore version").get_by_role("button", name="Restore").click()
