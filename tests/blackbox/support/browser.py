"""The web page in Chromium, as a person uses it: by the words on its buttons and fields."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote

from playwright.sync_api import Locator, Page, expect

from targets import HOST, REPOSITORY

SCREENSHOTS = REPOSITORY / "target/screenshots"
#: A name that makes an element and runs a script wherever it is taken for markup, and that breaks an address unless it is escaped.
MARKUP = '<img src=x onerror="alert(1)">/?#%'
PHONE = {"width": 390, "height": 844}

expect.set_options(timeout=30_000)


class Tab:
    """One tab, and the faults that its page has shown."""

    def __init__(self, page: Page, port: int) -> None:
        self.page, self.origin = page, f"http://{HOST}:{port}/"
        self.main, self.dialog = page.locator("main"), page.get_by_role("dialog")
        self.faults: list[str] = []
        page.on("pageerror", lambda error: self.faults.append(error.stack))
        # Chromium logs each refusal of the API as an error, too. Breaches of the content policy are among the others.
        page.on("console", lambda said: said.type != "error" or "Failed to load resource" in said.text or self.faults.append(said.text))
        page.goto(self.origin)

    def log_in(self, user: str = "guest", password: str = "guest") -> Tab:
        self.fill(self.page.locator("form"), Username=user, Password=password)
        self.page.keyboard.press("Enter")
        expect(self.main.locator("h1")).to_be_visible()
        return self

    def go(self, *names: str) -> None:
        """Opens a view by its address, and waits until it is drawn."""
        address = "#/" + "/".join(quote(name, safe="") for name in names)
        self.page.evaluate("to => location.hash === to || new Promise(done => { onhashchange = () => done(); location.hash = to; })", address)
        expect(self.main.locator("h1")).to_be_visible()

    def refresh(self) -> None:
        """Makes the view ask the node now, as coming back to its tab does."""
        self.page.evaluate("dispatchEvent(new Event('visibilitychange'))")

    def pretend(self, target: str, answer: Any) -> None:
        """Replaces an answer of the API from now on, for a state that nodes leave too soon or take too long to reach."""
        self.page.route(f"{self.origin}api/{target}", lambda route: route.fulfill(json=answer))

    def notice(self, title: str | re.Pattern[str]) -> Locator:
        return self.main.locator(".notice").filter(has=self.page.get_by_text(title, exact=True))

    def card(self, title: str) -> Locator:
        return self.page.get_by_role("region", name=title, exact=True)

    def rows(self, text: str = "", within: Locator | None = None) -> Locator:
        return (within or self.main).locator("tbody tr").filter(has_text=re.compile(re.escape(text)))

    def press(self, label: str, within: Locator | None = None) -> None:
        (within or self.page).get_by_role("button", name=label, exact=True).click()

    def fill(self, within: Locator, **fields: str) -> None:
        """Fields by their labels, with underscores for spaces."""
        for label, value in fields.items():
            control = within.get_by_label(label.replace("_", " "), exact=True)
            (control.select_option if control.evaluate("control => control.localName") == "select" else control.fill)(value)

    def submit(self, **fields: str) -> None:
        """Fills the dialog in, and sends it with success."""
        self.fill(self.dialog, **fields)
        self.dialog.locator("button.primary").click()
        expect(self.dialog).to_have_count(0)

    def destroy(self, verb: str, name: str, within: Locator | None = None) -> None:
        """Presses a button that has to ask first, and to name its object."""
        self.press(verb, within)
        expect(self.dialog.locator("h2")).to_contain_text(name)
        self.submit()

    def shoot(self, name: str) -> None:
        """Saves a screenshot, of a view that fits the window's width and has taken no text for markup."""
        self.page.screenshot(path=SCREENSHOTS / f"{name}.png", full_page=not self.dialog.count())
        assert self.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{name} is wider than the window"
        expect(self.page.locator("img[src=x]")).to_have_count(0)

    def shoot_both(self, name: str) -> None:
        """Saves screenshots on a desktop and on a phone. No table may need scrolling on either."""
        desktop = self.page.viewport_size
        for size, suffix in ((PHONE, "-phone"), (desktop, "")):
            self.page.set_viewport_size(size)
            self.shoot(name + suffix)
            assert self.page.evaluate("[...document.querySelectorAll('.scrolls:has(table)')].every(box => box.scrollWidth <= box.clientWidth)"), name + suffix
