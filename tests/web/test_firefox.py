"""Uploads, downloads and dialogs in Firefox, where they differ most from Chromium.

Playwright drives only its own build of Firefox, so this uses WebDriver with the programs on PATH.
"""

import random
import shutil

import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests.prerequisites import missing
from zraft.local.cluster import eventually
from zraft.recipes import Lock, Queue

pytestmark = pytest.mark.long

WAIT_SECONDS = 60


class Firefox:
    """A tab that shows the console. Finding an element waits for it."""

    def __init__(self, driver, console):
        self.driver, self.console = driver, console

    def open(self, route):
        self.driver.get(f"{self.console.url}#/data/{route}")

    def find(self, xpath):
        return self.driver.find_element(By.XPATH, xpath)

    def button(self, name):
        return self.find(f"//button[normalize-space()='{name}']")

    def wait_for_text(self, text):
        self.find(f"//p[contains(., '{text}')]")

    def wait_for_dialogs(self, count):
        script = "return document.querySelectorAll('dialog').length"
        eventually(f"{count} dialogs", lambda: self.driver.execute_script(script) == count, WAIT_SECONDS)

    def press(self, *keys):
        self.driver.switch_to.active_element.send_keys(*keys)


@pytest.fixture
def firefox(console, tmp_path):
    geckodriver = shutil.which("geckodriver")
    if not geckodriver or not shutil.which("firefox"):
        missing("requires Firefox and geckodriver")
    options = webdriver.FirefoxOptions()
    options.add_argument("-headless")
    options.set_preference("network.dns.disabled", True)  # Firefox would look up Mozilla's services
    options.set_preference("network.proxy.type", 0)
    options.set_preference("browser.download.folderList", 2)  # which selects the next preference
    options.set_preference("browser.download.dir", str(tmp_path / "downloads"))
    # With the path of the driver, Selenium downloads nothing.
    with webdriver.Firefox(options, webdriver.FirefoxService(geckodriver)) as driver:
        driver.implicitly_wait(WAIT_SECONDS)
        yield Firefox(driver, console)


@pytest.fixture
def client(cluster):
    with cluster.client(15) as client:
        yield client


def test_the_largest_value_is_downloaded_and_uploaded(firefox, client, tmp_path):
    value = random.Random(1).randbytes(1536 * 1024)
    client.set("files/value.bin", value)
    firefox.open("keys?key=files/value.bin")
    firefox.button("Download").click()
    download = tmp_path / "downloads/value.bin"
    eventually("the download", lambda: download.exists() and download.read_bytes() == value, WAIT_SECONDS)
    upload = tmp_path / "upload"
    upload.write_bytes(value + b"!")
    firefox.find("//input[@type='file']").send_keys(str(upload))
    firefox.wait_for_text("the limit is")
    upload.write_bytes(b"a\r\nb\xff")
    firefox.find("//input[@type='file']").send_keys(str(upload))
    firefox.find("//span[starts-with(., '5 B')]")
    firefox.button("Save").click()
    firefox.wait_for_text("Saved at revision")
    assert client.get("files/value.bin") == b"a\r\nb\xff"


def test_escape_keeps_a_draft_and_only_the_button_resolves_a_conflict(firefox, client):
    client.set("draft/k", "")
    firefox.open("keys?key=draft/k")
    firefox.find("//textarea").send_keys("mine", Keys.ESCAPE)
    firefox.wait_for_dialogs(2)
    firefox.press(Keys.ESCAPE)
    firefox.wait_for_dialogs(1)
    client.set("draft/k", "theirs")
    firefox.press(Keys.CONTROL, Keys.ENTER)
    firefox.wait_for_text("Conflict")
    firefox.find("//input[@type='number']").send_keys(Keys.ENTER)
    firefox.button("Overwrite").click()
    firefox.wait_for_text("Saved at revision")
    entry = client.get_entry("draft/k")
    assert (entry.value, entry.version) == (b"mine", 3)


def test_a_folder_is_deleted_after_its_warning(firefox, client):
    client.set("folder/k", "")
    with Lock(client, "folder/lock"):
        firefox.open("keys?prefix=folder/")
        firefox.button("Delete folder").click()
        firefox.wait_for_text("a lock or election that is in use")
        firefox.button("Cancel").click()
    firefox.wait_for_dialogs(0)
    firefox.button("Delete folder").click()
    firefox.button("Delete 1 key").click()
    firefox.wait_for_text("Deleted 1 key.")
    assert client.range("folder/") == []


def test_a_double_click_requeues_one_dead_letter(firefox, client):
    queue = Queue(client, "twice")
    for value in "ab":
        queue.dead_letters.put(value)
    firefox.open("queues?queue=twice&state=dead")
    # The pause lets the second dead letter move under the pointer.
    webdriver.ActionChains(firefox.driver).click(firefox.button("Requeue")).pause(0.3).click().perform()
    firefox.button("Requeue all").click()
    firefox.button("Requeue 1 dead letter")
    assert queue.counts().dead == 1
