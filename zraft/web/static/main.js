// The entry point: sign-in, routing and the header.

import { adoptToken, hasToken, setToken } from "./api.js";
import { openDialog } from "./dialogs.js";
import { h, patch } from "./dom.js";
import { refresh, store, subscribe } from "./store.js";
import { setUpTheme } from "./theme.js";

const MODULES = { cluster: "./cluster/view.js", data: "./data/view.js", tour: "./tour/panel.js" };
const mounted = new Map();
const byId = (id) => document.getElementById(id);
const navigation = document.querySelector(".masthead nav");
let ready = false;

async function mount(name) {
  try {
    const module = await import(MODULES[name]);
    return await module.mount(byId(name), { close: closeTour });
  } catch (error) {
    patch(byId(name), h("p.notice.bad", "This view failed to load. Check that zraft-web is running, then reload."));
    reportError(error);
  }
}

async function setVisible(name, visible) {
  if (!visible && byId(name).hidden) return;
  byId(name).hidden = !visible;
  if (!mounted.has(name)) mounted.set(name, mount(name));
  const view = await mounted.get(name);
  if (visible) view?.show?.();
  else view?.hide?.();
}

function route() {
  const current = location.hash.startsWith("#/data") ? "data" : "cluster";
  for (const link of navigation.children) {
    const name = link.hash.slice("#/".length);
    link.ariaCurrent = name === current ? "page" : null;
    setVisible(name, ready && name === current);
  }
}

function setTourOpen(open) {
  byId("tour-toggle").ariaExpanded = open;
  setVisible("tour", open);
}

function closeTour() {
  setTourOpen(false);
  byId("tour-toggle").focus();
}

function authenticate() {
  store.authenticated = true;
  refresh();
}

/** An open editor makes the page inert, and closing it would lose the draft, so the form then goes on top of it. */
function showSignIn(visible) {
  const form = byId("sign-in");
  form.hidden = !visible;
  if (!visible) form.closest("dialog")?.close();
  else if (document.querySelector("dialog")) {
    openDialog("The console has restarted", form).onclose = () => byId("cluster").before(form);
  }
}

function render({ cluster, connected, authenticated }) {
  if (byId("sign-in").hidden !== authenticated) showSignIn(!authenticated);
  byId("sign-in").querySelector("[role=alert]").hidden = !hasToken();
  byId("read-only").hidden = !cluster?.read_only;
  const badge = connected ? h("span.badge.ok", "Live") : h("span.badge.bad", "Offline");
  patch(byId("connection"), authenticated && badge);
  if (ready === (authenticated && cluster !== null)) return;
  ready = !ready;
  navigation.hidden = byId("tour-toggle").hidden = !ready;
  if (!ready) setTourOpen(false);
  route();
}

byId("tour-toggle").onclick = () => setTourOpen(byId("tour").hidden);
byId("sign-in").onsubmit = (event) => {
  event.preventDefault();
  setToken(event.target.elements.token.value);
  event.target.reset();
  authenticate();
};
addEventListener("hashchange", () => {
  if (adoptToken()) authenticate();
  route();
});
setUpTheme(byId("theme"));
adoptToken();
subscribe(render);
refresh();
