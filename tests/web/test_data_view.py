"""The data view in a browser."""

import os
import random
import socket

import pytest
from playwright.sync_api import expect

from tests.web.console import Console
from tests.web.data_api import encode
from tests.web.data_page import MARKUP, browse, button, field, restore, submit
from zraft import Client
from zraft.auth import directory
from zraft.local.cluster import Cluster
from zraft.protocol.kinds import Role
from zraft.recipes import Lock, Party


@pytest.fixture
def client(cluster):
    with cluster.client(15) as client:
        yield client


def tab_to(page, target):
    expect(target).to_be_visible()
    for _ in range(30):
        if target.evaluate("element => element === document.activeElement"):
            return
        page.keyboard.press("Tab")
    pytest.fail(f"{target} is not reachable by keyboard")


def activate(page, name):
    tab_to(page, button(page, name))
    page.keyboard.press("Enter")


def test_create_edit_and_delete_by_keyboard(page, console, client):
    browse(page, console, "keyboard/")
    activate(page, "New key")
    page.keyboard.type("k\\xff")
    for key in ("Tab", "Space", "Tab"):  # which switches escapes on
        page.keyboard.press(key)
    page.keyboard.type("one")
    page.keyboard.press("Control+Enter")
    activate(page, "k\\xff")
    expect(field(page)).to_be_focused()
    page.keyboard.type("two ")
    page.keyboard.press("Escape")
    activate(page, "Cancel")
    activate(page, "Save")
    expect(page.locator("dialog")).to_have_count(0)
    assert client.get(b"keyboard/k\xff") == b"two one"
    for name in ("k\\xff", "Delete", "Delete key"):
        activate(page, name)
    expect(page.get_by_text("No keys with this prefix.")).to_be_visible()
    assert client.range("keyboard/") == []


@pytest.mark.parametrize(
    ("prefix", "typed", "key"),
    [
        ("", r"C:\temp\new", rb"C:\temp\new"),
        (r"D:\\temp/", r"\new", rb"D:\temp/\new"),
        (r"E\xff/", r"\x00", b"E\xff/\0"),
    ],
)
def test_a_new_name_is_taken_as_typed_unless_its_folder_needs_escapes(page, console, client, prefix, typed, key):
    browse(page, console, prefix)
    button(page, "New key").click()
    page.keyboard.type(typed)
    submit(page, "Create")
    assert client.get(key) == b""


def test_escape_asks_before_it_drops_a_ttl(page, console, client):
    client.set("typed/k", "v")
    browse(page, console, "typed/")
    button(page, "k").click()
    page.get_by_label("TTL").fill("60")
    page.keyboard.press("Escape")
    button(page, "Cancel").click()
    expect(page.get_by_label("TTL")).to_have_value("60")


def test_the_editor_does_not_blame_the_quorum_for_an_offline_console(page, console, client):
    client.set("offline/k", "v")
    browse(page, console, "offline/")
    button(page, "k").click()
    expect(field(page)).to_have_value("v")
    page.route("**/api/**", lambda route: route.abort())
    expect(page.locator("dialog .notice.warn")).to_have_text("Stale: The console's server did not respond.")


def test_an_error_does_not_follow_to_another_tab(page, console):
    held = []
    page.route("**/api/queues?*", lambda route: route.fulfill(status=503, json={"error": "list queues: timed out"}))
    page.route("**/api/usage?*", lambda route: held.append(route))
    browse(page, console, tab="queues")
    expect(page.locator("#data")).to_contain_text("list queues")
    with page.expect_request("**/api/usage?*"):
        page.get_by_role("link", name="Usage").click()
    assert "list queues" not in page.locator("#data").inner_text()
    page.unroute_all(behavior="ignoreErrors")


def test_folders_and_pages_are_live(page, console, client):
    client.set_many({f"live/dir/{number:02}": "" for number in range(60)})
    browse(page, console)
    page.get_by_label("Prefix").press_sequentially("live/")
    page.get_by_role("link", name="dir/ 60 keys").click()
    button(page, "Next").click()
    expect(page.locator("#data tbody tr")).to_have_count(10)
    client.set("live/dir/new", "")
    expect(button(page, "new")).to_be_visible()
    expect(button(page, "Next")).to_be_focused()


def test_ordinary_text_is_not_escaped_in_a_preview(page, console, client):
    text = "5\u202f€\u00a0東京\u3000می\u200cخواهم 👩\u200d💻 ❤\ufe0f"
    client.set("values/a", text + "\u200b")
    browse(page, console, "values/")
    expect(page.locator("td.value")).to_contain_text(r"\u{200b}")
    assert page.locator("td.value").text_content() == text + r"\u{200b}"


def test_values_are_previewed_and_each_version_is_read_once(page, console, client):
    values = {"a": '{\n  "dir": "C:\\x"\n}', "b": b"\xff\xfe", "c": "", "d": "x" + "é" * 500_000, "e": "old"}
    client.set_many({f"values/{name}": value for name, value in values.items()})
    read = []
    page.on("response", lambda response: "/api/previews" in response.url and read.append(response))
    browse(page, console, "values/")
    previews = ['{ "dir": "C:\\x" }', "binary", "empty", "x" + "é" * 99 + "…"]
    expect(page.locator("td.value")).to_have_text([*previews, "old"])
    client.set("values/e", "new")
    expect(page.locator("td.value")).to_have_text([*previews, "new"])
    assert [len(response.json()["previews"]) for response in read] == [4, 1, 1]


@pytest.mark.long
def test_a_search_is_paged_and_repeated_only_after_an_edit(page, console, client):
    client.set_many({f"find/{number:02}/{name}": "v" for number in range(60) for name in ("Host", "port")})
    browse(page, console, "find/")
    page.get_by_label("Search").press_sequentially("host")
    expect(button(page, "49/Host")).to_be_visible()
    expect(button(page, "Delete folder")).to_be_hidden()
    button(page, "Next").click()
    expect(page.locator("td.value")).to_have_text(["v"] * 10)
    searches = []
    page.on("request", lambda request: "/api/search" in request.url and searches.append(request))
    for _ in range(4):  # longer than the list's refresh interval
        page.wait_for_event("request", lambda request: "/api/cluster" in request.url)
    for name in ("50/Host", "Delete", "Delete key"):
        button(page, name).click()
    expect(page.locator("#data tbody tr")).to_have_count(9)
    assert len(searches) == 1


def test_a_backslash_is_found_as_it_was_typed_and_as_it_is_shown(page, console, client):
    client.set_many({r"paths/C:\new": "", r"paths/C:\Users": "", "paths/two\nlines": ""})
    browse(page, console, "paths/")
    for typed, shown in (
        (r"C:\new", r"C:\\new"),
        (r"C:\Users", r"C:\\Users"),
        (r"C:\\new", r"C:\\new"),
        (r"two\n", r"two\nlines"),
    ):
        page.get_by_label("Search").fill(typed)
        expect(page.locator("#data tbody button")).to_have_text([shown])
    browse(page, console, r"paths/C:\new")
    expect(page.locator("#data .empty")).to_contain_text("A backslash starts an escape")


def test_a_new_search_cancels_the_old_one(page, console):
    def never_finish(route):
        route.fulfill(json={"rows": [], "next": "AA", "remaining": 5, "stale": False})

    page.route(f"**/api/search?*text={encode(b'endless')}*", never_finish)
    browse(page, console, "cancel/")
    page.get_by_label("Search").fill("endless")
    expect(page.get_by_text("Searching 5 keys")).to_be_visible()
    page.get_by_label("Search").fill("other")
    expect(page.get_by_text("0 keys found")).to_be_visible()


def test_formatting_json_changes_only_whitespace(page, console, client):
    client.set("json/k", '\ufeff{"id":12345678901234567891,"id":1.0,"2":[-0,1E400,{ }],"1":"\\u00e9\\"{, }\\\\"}\r\n')
    browse(page, console, "json/")
    for name in ("k", "Format"):
        button(page, name).click()
    submit(page)
    lines = [
        "{",
        '  "id": 12345678901234567891,',
        '  "id": 1.0,',
        '  "2": [',
        "    -0,",
        "    1E400,",
        "    {}",
        "  ],",
    ]
    lines += ['  "1": "\\u00e9\\"{, }\\\\"', "}", ""]
    assert client.get("json/k").decode() == "\ufeff" + "\r\n".join(lines)


def test_invalid_json_replaces_valid_json_only_after_a_warning(page, console, client):
    client.set_many({"broken/json": '{"a": 1}', "broken/number": "42"})
    browse(page, console, "broken/")
    button(page, "json").click()
    field(page).fill('{"a": 1,}')
    expect(page.locator("dialog .badge")).to_have_text("Invalid JSON")
    for name in ("Save", "Cancel", "Save"):
        button(page, name).click()
    assert client.get("broken/json") == b'{"a": 1}'
    submit(page, "Save anyway")
    button(page, "number").click()
    field(page).fill("[section]")
    expect(page.locator("dialog .badge")).to_have_count(0)
    submit(page)
    assert [value for _, value in client.range("broken/")] == [b'{"a": 1,}', b"[section]"]


def test_a_restore_keeps_the_lease_and_stops_at_a_conflict(page, console, client):
    lease = client.grant_lease(600).id
    for value in ('{"n":1}', "two", "three"):
        client.set("restore/k", value, lease=lease)
    browse(page, console, "restore/")
    for name in ("k", "History"):
        button(page, name).click()
    expect(field(page, "Earlier value")).to_have_value("two")
    page.get_by_label("Version", exact=True).select_option(index=2)
    button(page, "Format").click()  # which must not change what is restored
    expect(field(page, "Earlier value")).to_have_value('{\n  "n": 1\n}')
    client.set("restore/k", "theirs", lease=lease)
    restore(page)
    expect(field(page, "Stored value")).to_have_value("theirs")
    assert client.get("restore/k") == b"theirs"
    submit(page, "Overwrite")
    entry = client.get_entry("restore/k")
    assert (entry.value, entry.lease) == (b'{"n":1}', lease)


def test_a_restore_undoes_a_ttl(page, console, client):
    client.set("mistake/k", "permanent")
    client.set("mistake/k", "expiring", ttl=600)
    browse(page, console, "mistake/")
    for name in ("k", "History"):
        button(page, name).click()
    expect(field(page, "Earlier value")).to_have_value("permanent")
    restore(page)
    expect(page.locator("dialog")).to_have_count(0)
    entry = client.get_entry("mistake/k")
    assert (entry.value, entry.lease or None) == (b"permanent", None)


@pytest.mark.long
def test_a_link_to_a_deleted_key_restores_it(page, make_cluster, make_console):
    cluster = make_cluster(1)  # other tests need the history of the shared one
    with cluster.client(15) as client:
        client.set("undo/other", "")
        client.set("undo/k", "precious", ttl=600)
        oldest = client.set("undo/other", "")
        client.delete("undo/k")
        client.compact_history(oldest)
    page.goto(f"{make_console(cluster).url}#/data/keys?key=undo/k")
    expect(field(page, "Earlier value")).to_have_value("precious")
    expect(page.locator("dialog")).to_contain_text(f"before revision {oldest:,} has been compacted")
    restore(page)
    expect(page.locator("dialog")).to_have_count(0)
    with cluster.client(15) as client:
        assert client.get("undo/k") == b"precious"


def test_links_name_the_open_key_and_downloads_its_last_part(make_page, console, client):
    page = make_page(permissions=["clipboard-read", "clipboard-write"])
    client.set_many({b"links/a&token=1#\xff +.json": "odd", "links/plain": "plain"})
    browse(page, console, "links/")
    button(page, r"a&token=1#\xff +.json").click()
    with page.expect_download() as download:
        button(page, "Download").click()
    assert download.value.suggested_filename == "a&token=1#_xff +.json"
    button(page, "Copy link").click()
    expect(button(page, "Copied")).to_be_visible()
    link = page.evaluate("navigator.clipboard.readText()")
    assert link == page.url and console.token not in link
    submit(page, "Close")
    assert "key=" not in page.url
    button(page, "plain").click()
    field(page).fill("draft")
    page.goto(link)
    button(page, "Discard").click()
    expect(field(page)).to_have_value("odd")
    page.reload()
    expect(field(page)).to_have_value("odd")


def test_a_new_key_with_a_ttl(page, console, client):
    browse(page, console, "ttl/k")
    button(page, "New key").click()
    page.get_by_label("TTL").fill("10")
    page.get_by_label("Unit").select_option("minutes")
    submit(page, "Create")
    assert client.show_lease(client.get_entry("ttl/k").lease).ttl == 600
    button(page, "k").click()
    expect(page.locator("dialog")).to_contain_text("Expires unless renewed")


def test_a_lease_is_removed_on_request(page, console, client):
    client.set("permanent/k", "v", ttl=600)
    browse(page, console, "permanent/")
    button(page, "k").click()
    page.get_by_label("Remove the lease").check()
    submit(page)
    assert not client.get_entry("permanent/k").lease


def test_the_time_of_expiry_follows_renewals(page, console, client):
    with client.lease(5) as lease:
        client.set("renewed/k", "v", lease=lease)
        browse(page, console, "renewed/")
        button(page, "k").click()
        expiry = page.locator(".entry-facts div", has_text="Expires unless renewed")
        expect(expiry).not_to_have_text(expiry.text_content())
        expect(expiry).to_be_visible()
    expect(expiry).to_have_count(0)
    expect(page.locator("dialog .notice.warn")).to_have_text("This key has expired, or was deleted.")


def test_a_folder_is_deleted_after_its_count_is_confirmed(page, console, client):
    client.set_many({f"folder/{number % 3}/{number}": "" for number in range(1200)})
    browse(page, console, "folder/")
    for name in ("Delete folder", "Cancel", "Delete folder"):
        button(page, name).click()
    expect(button(page, "Delete 1,200 keys")).to_be_visible()
    client.set("folder/new", "")
    button(page, "Delete 1,200 keys").click()
    expect(page.locator("#toasts")).to_contain_text("Deleted 1,200 keys. Kept 1 key")
    assert client.range("folder/") == [(b"folder/new", b"")]


@pytest.mark.long
def test_an_interrupted_deletion_says_how_far_it_got(page, console, client):
    client.set_many({f"partial/{number}": "" for number in range(1200)})
    page.route(
        "**/folder/delete", lambda route: route.abort() if route.request.post_data_json["cursor"] else route.fallback()
    )
    browse(page, console, "partial/")
    for name in ("Delete folder", "Delete 1,200 keys"):
        button(page, name).click()
    expect(page.locator("dialog")).to_contain_text("Deleted 300 of 1,200 keys. Outcome unknown")
    assert client.range("partial/", limit=0).total == 900


def test_a_conflict_shows_both_versions(page, console, client):
    client.set("conflict/k", "original")
    browse(page, console, "conflict/")
    button(page, "k").click()
    field(page).fill("mine")
    for theirs, action in (("theirs", "Save"), (MARKUP, "Overwrite")):
        client.set("conflict/k", theirs)
        button(page, action).click()
        expect(field(page, "Stored value")).to_have_value(theirs)
        page.keyboard.press("Control+Enter")
        page.get_by_label("TTL").press("Enter")
        expect(field(page, "Your draft")).to_have_value("mine")
        assert client.get("conflict/k") == theirs.encode()
    client.delete("conflict/k")
    button(page, "Overwrite").click()
    submit(page, "Create")
    assert client.get("conflict/k") == b"mine"


def test_markup_and_control_characters_are_text(page, console, client):
    client.set(f"markup/{MARKUP}/{MARKUP}\u202e\n", f"</textarea>{MARKUP}\u202e")
    browse(page, console, "markup/")
    page.get_by_role("link", name=MARKUP).click()
    expect(page.locator("td.value")).to_have_text(f"</textarea>{MARKUP}" + r"\u{202e}")
    button(page, MARKUP + r"\u{202e}\n").click()
    expect(field(page)).to_have_value(f"</textarea>{MARKUP}" + r"\u{202e}")
    button(page, "Delete").click()
    expect(page.get_by_role("dialog", name="Delete this key?")).to_contain_text(MARKUP)
    expect(page.locator("#data img, dialog img")).to_have_count(0)


def test_an_edit_keeps_the_lease_and_all_other_bytes(page, console, client):
    values = [b"\xef\xbb\xbfa\r\nb\r\n", b"a\r\nb\nc\r", b"\n\\x41 \n\n", bytes(range(256)), "é\xa0😀\0".encode()]
    lease = client.grant_lease(600).id
    client.set_many({f"bytes/k{index}": value for index, value in enumerate(values)}, lease=lease)
    browse(page, console, "bytes/")
    for index, value in enumerate(values):
        button(page, f"k{index}").click()
        field(page).press("Control+End")
        page.keyboard.type("!")
        submit(page)
        entry = client.get_entry(f"bytes/k{index}")
        assert (entry.value, entry.lease) == (value + b"!", lease)


def test_the_largest_value_is_uploaded_and_downloaded(page, console, client, tmp_path):
    value, path = random.Random(1).randbytes(1536 * 1024), tmp_path / "value"
    client.set("large/k", value[::-1])
    browse(page, console, "large/")
    button(page, "k").click()
    with page.expect_download() as download:
        button(page, "Download").click()
    assert download.value.path().read_bytes() == value[::-1]
    preview = field(page).input_value()
    path.write_bytes(value + b"!")
    page.locator("input[type=file]").set_input_files(path)
    expect(page.get_by_role("alert")).to_contain_text("the limit is")
    path.write_bytes(value)
    page.locator("input[type=file]").set_input_files(path)
    expect(field(page)).not_to_have_value(preview)
    expect(page.get_by_text("the limit is")).to_have_count(0)
    submit(page)
    assert client.get("large/k") == value


@pytest.mark.long
def test_the_largest_value_is_edited_inline(page, console, client):
    value = b"x" * (1536 * 1024 - 1)
    client.set("inline/k", value)
    browse(page, console, "inline/")
    button(page, "k").click()
    expect(field(page)).not_to_be_editable()  # saving the preview would truncate the value
    button(page, "Show all").click()
    field(page).press("!")
    submit(page)
    assert client.get("inline/k") == b"!" + value


@pytest.mark.long
def test_a_draft_survives_a_restart_of_the_console(page, make_console, cluster, client):
    with Console(cluster.endpoints, f"--credentials={cluster.credentials or ''}") as first:
        browse(page, first, "restart/k")
        button(page, "New key").click()
        field(page).fill("draft")
    second = make_console(cluster, "--listen", first.origin)
    page.get_by_label("Address or token").click()
    page.get_by_label("Address or token").fill(second.url)
    button(page, "Sign in").click()
    submit(page, "Create")
    assert client.get("restart/k") == b"draft"


def test_the_sign_in_form_is_centered_over_a_question(page, console, client):
    client.set("centered/k", "")
    browse(page, console, "centered/")
    button(page, "Delete folder").click()
    button(page, "Delete 1 key").wait_for()
    page.route("**/api/cluster", lambda route: route.fulfill(status=401, json={}))
    dialog = page.get_by_role("dialog", name="The console has restarted")
    for box in (dialog.bounding_box(), dialog.locator("form").bounding_box()):
        assert box["x"] + box["width"] / 2 == pytest.approx(page.viewport_size["width"] / 2, abs=1)


def test_locks_and_their_leases(page, console, client):
    for lease, value in ((903, "reader"), (902, "reader"), (901, "writer"), (904, "reader")):
        client.set(f"shared/{lease:x}", value, lease=client.grant_lease(600, lease).id)
    browse(page, console, "shared", "locks")
    expect(page.locator("#data .badge")).to_have_text(["Holder", "Holder", "Waiter 1", "Waiter 2"])
    page.get_by_role("link", name="Leases").click()
    expect(page.get_by_role("heading", name="Leases")).to_be_visible()
    expect(page.get_by_role("row").filter(has=button(page, "901"))).to_contain_text(f"shared/{901:x}")
    button(page, "901").click()
    button(page.locator("dialog"), f"shared/{901:x}").click()
    expect(field(page)).to_have_value("writer")


def test_all_holders_of_a_semaphore_appear_as_holders(page, console, client):
    for lease in (911, 912, 913):
        client.set(f"pool/{lease:x}", "semaphore 2", lease=client.grant_lease(600, lease).id)
    browse(page, console, "pool", "locks")
    expect(page.locator("#data .badge")).to_have_text(["Holder", "Holder", "Waiter 1"])


def test_a_note_explains_why_members_of_a_party_appear_as_waiters(page, console, client):
    for _ in range(2):
        Party(client, "party").join()
    browse(page, console, "party", "locks")
    expect(page.locator("#data .badge")).to_have_text(["Holder", "Waiter 1"])
    expect(page.get_by_text("In a party, all members but the first appear as waiters")).to_be_visible()


def test_a_lock_shows_the_process_of_its_holder(page, console, client, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "<b>web</b>")
    with Lock(client, "reported"):
        browse(page, console, "reported", "locks")
        expect(page.get_by_role("cell", name=f"<b>web</b>:{os.getpid()}")).to_be_visible()


@pytest.mark.long
def test_a_long_process_name_does_not_wrap_the_value_on_a_phone(make_page, console, client, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "worker-7f9c6d5b8-x2k4q.production.example")
    page = make_page(viewport={"width": 360, "height": 640})
    count_lines = """element => {
        const text = new Range();
        text.selectNodeContents(element);
        return text.getClientRects().length;
    }"""
    with Lock(client, "narrow"):
        browse(page, console, "narrow", "locks")
        assert page.get_by_text("writer").evaluate(count_lines) == 1


def test_reads_without_a_quorum_are_marked_stale(page, console, cluster, client):
    client.set("stale/k", "old", ttl=600)
    cluster.wait_converged()
    cluster.partition(["n1"], ["n2"], ["n3"])
    browse(page, console, "stale/")
    expect(page.locator("#data")).to_contain_text("Stale: no quorum")
    button(page, "k").click()
    expect(field(page)).to_have_value("old")
    expect(page.locator("dialog")).to_contain_text("Stale")
    leases = console.get("/api/leases")
    assert leases["stale"] and leases["rows"]
    cluster.heal()
    expect(page.locator("#data")).not_to_contain_text("Stale")


def test_an_unknown_outcome_keeps_the_draft_and_is_safe_to_retry(page, make_cluster, make_console):
    cluster = make_cluster(1)
    browse(page, make_console(cluster, "--timeout=2"), "k")
    button(page, "New key").click()
    submit(page, "Create")
    button(page, "k").click()
    field(page).fill("mine")
    cluster.pause("n1")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Outcome unknown")
    cluster.resume("n1")
    expect(page.locator("dialog")).to_contain_text("has changed since you opened it")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("already has this value")
    with cluster.client(15) as client:
        assert client.get_entry("k").version == 2


def test_restricted_credentials(page, make_console, tmp_path):
    with Cluster(1, tmp_path / "cluster", auth=True) as cluster:
        directory.add(cluster.folder / "keys", "app", Role.WRITE, [b"app/"], [b"cfg/"])
        cluster.start()
        with cluster.client(15) as admin:
            admin.set("cfg/k", "v")
        console = make_console(cluster, credentials=cluster.folder / "keys" / "app.key")
        page.goto(console.url)
        page.get_by_role("link", name="Data").click()
        expect(page.get_by_text("No keys with this prefix.")).to_be_visible()
        expect(page.get_by_label("Prefix", exact=True)).to_have_value("app/")
        expect(page.get_by_label("Folders").get_by_role("link")).to_have_text(["app/"])
        button(page, "New key").click()
        field(page, "Key").fill("other/k")
        button(page, "Create").click()
        expect(page.get_by_role("alert")).to_contain_text("write permission")
        submit(page, "Close")
        page.get_by_label("Prefixes").get_by_role("link", name="cfg/").click()
        page.get_by_role("link", name="Locks").click()
        expect(page.get_by_text("No locks with this prefix.")).to_be_visible()
        page.get_by_role("link", name="Keys").click()
        button(page, "k").click()
        expect(field(page)).not_to_be_editable()
        for name in ("Save", "Delete", "New key", "Delete folder"):
            expect(button(page, name)).to_be_hidden()
        assert "requires admin credentials" in console.get("/api/tour")["steps"][0]["unavailable"]


def test_every_link_leads_restricted_credentials_to_their_prefix(page, make_console, tmp_path):
    with Cluster(1, tmp_path / "cluster", auth=True) as cluster:
        directory.add(cluster.folder / "keys", "shop", Role.WRITE, [b"shop/"])
        cluster.start()
        console = make_console(cluster, credentials=cluster.folder / "keys" / "shop.key")
        prefix = page.get_by_label("Prefix", exact=True)
        browse(page, console, "shop/", "locks")
        expect(page.get_by_text("No locks with this prefix.")).to_be_visible()
        page.get_by_role("link", name="Data").click()
        expect(page.get_by_text("No keys with this prefix.")).to_be_visible()
        expect(prefix).to_have_value("shop/")
        prefix.clear()
        expect(page.get_by_text("Enter a prefix")).to_be_visible()
        expect(prefix).to_have_value("")  # the user is about to type another
        page.get_by_role("link", name="Queues").click()
        expect(prefix).to_have_value("shop/")


def test_a_read_only_console_offers_no_changes(page, make_console, cluster, client):
    client.set("readonly/k", "old")
    client.set("readonly/k", "v")
    browse(page, make_console(cluster, "--read-only"), "readonly/")
    button(page, "k").click()
    expect(field(page)).not_to_be_editable()
    expect(page.locator("dialog").get_by_role("button")).to_have_text(["Download", "History", "Copy link", "Close"])
    button(page, "History").click()
    expect(field(page, "Earlier value")).to_have_value("old")
    for name in ("Restore", "New key", "Delete folder"):
        expect(button(page, name)).to_be_hidden()
    expect(page.get_by_label("TTL")).to_be_hidden()


def test_usage_names_prefixes_quotas_and_applications(page, make_console, tmp_path):
    with Cluster(1, tmp_path / "cluster", auth=True) as cluster:
        directory.add(cluster.folder / "keys", "shop", Role.WRITE, [b"shop/"])
        cluster.start()
        with cluster.client(15) as admin, Client(cluster.endpoints, 15, cluster.folder / "keys/shop.key") as shop:
            shop.set(f"shop/{MARKUP}/k", bytes(9000), ttl=600)
            admin.set_quota("shop/", 10_000)
        browse(page, make_console(cluster), tab="usage")
        quotas, prefixes, applications = (page.locator("#data table").nth(number) for number in range(3))
        expect(quotas.locator(".badge.warn")).to_have_text("92%")
        expect(applications.locator("tbody td")).to_have_text(["shop", "", "1", "768 B", "9.1 KiB"])
        prefixes.get_by_role("link", name="shop/").click()
        expect(prefixes.get_by_role("link")).to_have_text(f"shop/{MARKUP}/")
        page.get_by_role("link", name="Leases").click()
        expect(page.get_by_role("cell", name="shop", exact=True)).to_be_visible()
