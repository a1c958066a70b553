"""Locators for the cluster view."""

from playwright.sync_api import expect


class ClusterPage:
    """Opens the console and waits until it shows a healthy cluster."""

    def __init__(self, page, console):
        self.page = page
        self.health = page.locator(".health h2")
        self.headline = page.locator(".health p")
        self.controls = page.locator("#cluster").get_by_role("button")
        page.goto(console.url)
        expect(self.health).to_have_text("Healthy")

    def node(self, name):
        return self.page.get_by_role("region", name=f"Node {name}")

    def actor(self, node, name):
        return self.node(node).get_by_role("row", name=name)

    def link(self, a, b, state=""):
        return self.page.get_by_label(f"Link between {min(a, b)} and {max(a, b)}: {state}")

    def expect_link(self, a, b, state):
        expect(self.link(a, b, state)).to_be_visible()

    def choose(self, control, item):
        control.click()
        self.page.get_by_role("menuitem", name=item).click()

    def layout(self):
        return [card.bounding_box() for card in self.page.locator("#cluster .card").all()]
