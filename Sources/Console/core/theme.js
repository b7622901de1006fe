// Applies and stores the choice between the light and the dark theme.

/** @param {string | null} [theme] "light" or "dark" to store a choice. Without it, applies the stored one. */
export function applyTheme(theme) {
  try {
    if (theme) localStorage.setItem("theme", theme);
    theme = localStorage.getItem("theme");
  } catch {
    // Storage is disabled, so the choice lasts until the page is reloaded.
  }
  if (theme) document.documentElement.dataset.theme = theme;
}

export function toggleTheme() {
  const chosen = document.documentElement.dataset.theme;
  applyTheme((chosen ? chosen === "dark" : matchMedia("(prefers-color-scheme: dark)").matches) ? "light" : "dark");
}
