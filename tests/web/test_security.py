"""The token, Host and Origin checks, read-only mode, restricted credentials and the content security policy."""

import base64
import re
from functools import partial
from http.server import SimpleHTTPRequestHandler
from socketserver import ThreadingTCPServer
from threading import Thread

import pytest
from playwright.sync_api import Error, expect

from tests.cluster.cluster import eventually
from tests.web.console import Console
from zraft.auth import directory
from zraft.protocol.kinds import Role
from zraft.testing import Cluster
from zraft.web.security import Policy
from zraft.web.server import create_app

ROUTES = [
    (route.method, re.sub(r"{.*?}", "x", route.resource.canonical))
    for route in create_app(None, [], Policy()).router.routes()
    if route.resource.canonical not in ("/", "/static/{name}")
]
SLOW_DISK = {"action": "slow_disk", "node": "n1", "ms": 1}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, auth=True) as cluster:
        directory.add(cluster.folder / "keys", "reader", Role.READ)
        directory.add(cluster.folder / "keys", "app", Role.WRITE, [b"app/"])
        directory.add(cluster.folder / "keys", "partial", Role.WRITE, [b"mixed/a/"], [b"mixed/"])
        cluster.start()
        with cluster.client(30) as client:
            client.set_many({"app/visible": "1", "other/hidden": "2"})
        yield cluster


@pytest.fixture(scope="module")
def console(cluster):
    with Console(cluster.endpoints, "--credentials", cluster.credentials, "--allow-host", "Proxy.test") as console:
        yield console


@pytest.fixture
def other_origin(tmp_path):
    """An unrelated site on another port of the same host."""
    with ThreadingTCPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        server.daemon_threads = True  # the browser may keep a connection open
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


@pytest.fixture
def unchecked_page(browser):
    """A page on which console errors are expected."""
    with browser.new_page() as page:
        yield page


def encoded(text):
    return base64.urlsafe_b64encode(text.encode()).decode().rstrip("=")


def create(console, key):
    return console.request("POST", "/api/entry", {"key": encoded(key), "value": "", "mod_revision": "0"})


@pytest.mark.essential
@pytest.mark.parametrize("authorization", [None, "", "Bearer ", "Bearer " + "0" * 48, "Bearer \xff"])
def test_every_api_route_requires_the_token(console, authorization):
    headers = {"Authorization": authorization}
    assert {console.request(*route, headers=headers).status for route in ROUTES} == {401}
    assert console.request("GET", f"/api/cluster?token={console.token}", headers=headers).status == 401


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "localhost:9", "Origin": "http://localhost:9"}, 200),
        ({"Host": "[::1]:9"}, 200),
        ({"Host": "proxy.test", "Origin": "https://proxy.test"}, 200),
        ({"Host": "other.test", "Origin": "http://other.test"}, 403),
        ({"Host": "localhost.other.test"}, 403),
        ({"Host": "other.test@localhost"}, 403),
        ({"Origin": "null"}, 403),
        ({"Origin": "http://127.0.0.1:9"}, 403),
    ],
)
def test_host_and_origin_are_checked(console, headers, status):
    for path in ("/", "/api/cluster"):
        response = console.request("GET", path, headers=headers)
        assert response.status == status
        assert response.headers["Content-Security-Policy"].startswith("default-src 'none'")


@pytest.mark.parametrize("name", ["../security.py", "%2e%2e%2fsecurity.py", "cluster", "%00"])
def test_only_assets_are_served(console, name):
    assert console.request("GET", f"/static/{name}").json["code"] == "not_found"


def test_read_only_rejects_every_change(cluster, console, make_console):
    read_only = make_console(cluster, "--read-only")
    assert read_only.token != console.token and read_only.get("/api/cluster")["read_only"]
    changes = [route for route in ROUTES if route[0] not in ("GET", "HEAD")]
    assert {read_only.request(*route, {}).json["code"] for route in changes} == {"read_only"}


def test_a_browser_without_the_token_gets_no_data(page, console):
    page.goto(console.url)
    expect(page.get_by_role("link", name="Data")).to_be_visible()
    assert console.token not in page.url and page.context.cookies() == []
    other_tab = page.context.new_page()
    other_tab.goto(console.origin)
    expect(other_tab.get_by_text("Authentication required")).to_be_visible()
    assert other_tab.evaluate("async () => (await fetch('/api/keys')).status") == 401


def test_another_origin_cannot_use_the_console_even_with_the_token(unchecked_page, other_origin, console, cluster):
    page = unchecked_page
    page.goto(other_origin)
    send = """([url, token, body]) =>
        fetch(url, {method: "POST", headers: {Authorization: `Bearer ${token}`}, body: JSON.stringify(body)})"""
    with pytest.raises(Error, match="Failed to fetch"):
        page.evaluate(send, [f"{console.origin}/api/faults", console.token, SLOW_DISK])
    with page.expect_console_message(lambda message: "frame-ancestors" in message.text):
        page.set_content(f'<iframe src="{console.url}"></iframe>')
    page.set_content(f'<form method="post" action="{console.origin}/api/faults"><button>Send</button></form>')
    page.get_by_role("button").click()
    expect(page.get_by_text("cross-origin requests are not allowed")).to_be_visible()
    assert cluster.statuses()["n1"]["faults"] == {}


def test_the_page_cannot_turn_text_into_html(unchecked_page, console):
    unchecked_page.goto(console.origin)
    with pytest.raises(Error, match="TrustedHTML"):
        unchecked_page.evaluate("() => { document.body.innerHTML = '<b>text</b>' }")


def test_read_credentials_can_only_read(page, cluster, make_console):
    console = make_console(cluster, credentials=cluster.folder / "keys/reader.key")
    eventually("the role is known", lambda: console.get("/api/cluster")["role"] == "read")
    page.goto(f"{console.url}#/data/keys?prefix=app/")
    expect(page.get_by_role("button", name="visible")).to_be_visible()
    expect(page.get_by_role("button", name="New key")).to_be_hidden()
    assert create(console, "app/denied").json["code"] == "permission_denied"
    assert console.request("POST", "/api/faults", SLOW_DISK).json["code"] == "permission_denied"


def test_restricted_credentials_reach_only_their_prefix(page, cluster, make_console):
    console = make_console(cluster, credentials=cluster.folder / "keys/app.key")
    page.goto(f"{console.url}#/data/keys?prefix=other/")
    expect(page.get_by_text("Enter a prefix that the console's credentials may read")).to_be_visible()
    page.get_by_label("Prefix", exact=True).fill("app/")
    expect(page.get_by_role("button", name="visible")).to_be_visible()
    assert console.request("GET", f"/api/entry?key={encoded('other/hidden')}").status == 403
    assert (create(console, "app/new").status, create(console, "other/hidden").status) == (200, 403)
    assert console.request("POST", "/api/faults", SLOW_DISK).json["code"] == "permission_denied"


def test_restricted_credentials_limit_search_previews_versions_and_folders(cluster, make_console):
    with cluster.client(30) as client:
        client.set_many({f"mixed/a/{number}": "" for number in range(300)} | {"mixed/b": "", "mixed/gone": ""})
        client.delete("mixed/gone")
        console = make_console(cluster, credentials=cluster.folder / "keys/partial.key")
        paths = ["search?text=&prefix={folder}", "folder?prefix={folder}", "previews?keys={key}", "versions?key={key}"]
        for folder, status in (("mixed/", 200), ("other/", 403)):
            fields = {"folder": encoded(folder), "key": encoded(f"{folder}gone")}
            assert {console.request("GET", f"/api/{path.format(**fields)}").status for path in paths} == {status}
        # The first batch is all writable, but the folder is not.
        body = {"prefix": encoded("mixed/"), "revision": str(client.revision())}
        assert console.request("POST", "/api/folder/delete", body).status == 403
        assert console.post("/api/folder/delete", body | {"prefix": encoded("mixed/a/")})["deleted"] == 300
