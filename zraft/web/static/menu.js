// A pop-up menu. It lives outside the views, so that their updates cannot close or change it.

import { h } from "./dom.js";

const MARGIN = 8;

/** Open a menu next to `anchor`. Each item is `{label, hint, run}`; falsy items are skipped. */
export function openMenu(anchor, title, items) {
  const buttons = items.filter(Boolean).map(({ label, hint, run }) => {
    const onclick = () => {
      close();
      run();
    };
    return h("button.quiet", { role: "menuitem", tabindex: -1, onclick }, label, h("small", hint));
  });
  const attributes = { role: "menu", popover: "auto", "aria-label": title, onkeydown, ontoggle };
  const menu = h("div.menu", attributes, h("p", { "aria-hidden": true }, title), buttons);

  function close() {
    menu.remove();
    anchor.focus({ preventScroll: true });
  }

  function ontoggle(event) {
    if (event.newState === "closed") menu.remove();
  }

  function onkeydown(event) {
    const current = buttons.indexOf(document.activeElement);
    const next = { ArrowDown: (current + 1) % buttons.length, ArrowUp: current - 1, Home: 0, End: -1 }[event.key];
    if (next !== undefined) buttons.at(next).focus();
    else if (event.key === "Escape" || event.key === "Tab") close();
    else return;
    event.preventDefault();
  }

  document.body.append(menu);
  menu.showPopover();
  place(menu, anchor.getBoundingClientRect());
  buttons[0].focus();
}

function place(menu, anchor) {
  const { clientWidth, clientHeight } = document.documentElement;
  const fitsBelow = anchor.bottom + menu.offsetHeight + MARGIN < clientHeight;
  menu.style.top = `${Math.max(MARGIN, fitsBelow ? anchor.bottom + 2 : anchor.top - menu.offsetHeight - 2)}px`;
  menu.style.left = `${Math.max(MARGIN, Math.min(anchor.left, clientWidth - menu.offsetWidth - MARGIN))}px`;
}
