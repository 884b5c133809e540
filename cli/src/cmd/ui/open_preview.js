// A navigation cannot carry the web UI's key, so this page exchanges the key for a one-time link to the preview.
const message = document.getElementById("message");
try {
  const headers = { "Stratavore-Key": localStorage.getItem("stratavore.key") ?? "" };
  const { url, error } = await (await fetch(location.pathname, { method: "POST", headers })).json();
  if (url) location.replace(url);
  else message.textContent = `Cannot open the preview: ${error.message}. Next: ${error.next_step}.`;
} catch (error) {
  message.textContent = `Cannot open the preview: ${error.message}. Check that stratavore ui still runs.`;
}
