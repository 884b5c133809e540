// Updates the progress page, and reloads it when the preview is ready or has failed.
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
for (;;) {
  const interval = pause(250);
  try {
    const response = await fetch("/.stratavore/status");
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const state = page.querySelector("main")?.dataset.preview;
    if (response.ok || state === "failed") break;
    for (const id of ["message", "log"]) {
      const shown = document.getElementById(id);
      const current = page.getElementById(id);
      if (shown.textContent !== current.textContent) shown.replaceChildren(...current.childNodes);
    }
  } catch {
    document.getElementById("message").textContent = "Stratavore does not answer. Trying again…";
    await pause(1000);
  }
  await interval;
}
location.reload();
