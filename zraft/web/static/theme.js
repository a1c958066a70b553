// The theme follows the system unless the user chooses the other one.

const KEY = "zraft-theme";
const systemDark = matchMedia("(prefers-color-scheme: dark)");

/** Apply the stored theme, and make `button` toggle it. */
export function setUpTheme(button) {
  const system = () => (systemDark.matches ? "dark" : "light");
  const current = () => localStorage.getItem(KEY) ?? system();

  function apply() {
    document.documentElement.dataset.theme = current();
    button.ariaPressed = current() === "dark";
  }

  button.onclick = () => {
    const chosen = current() === "dark" ? "light" : "dark";
    if (chosen === system()) localStorage.removeItem(KEY);
    else localStorage.setItem(KEY, chosen);
    apply();
  };
  systemDark.onchange = apply;
  apply();
}
