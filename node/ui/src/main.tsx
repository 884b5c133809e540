import { render } from "preact";
import { refusal, request } from "./api/http";
import { App } from "./App";
import { follow, topic } from "./state/live";
import { admit, me, readMe } from "./state/me";
import { followQuestions } from "./state/questions";
import "./style/base.css";
import "./style/frame.css";
import "./style/views.css";
import "./style/session.css";

const root = document.getElementById("app")!;
// Until now it has had the words for a browser that does not get this script.
root.replaceChildren();
render(<App />, root);

// A new login link in a tab that is already open may be another person's: nothing of the old one may stay.
addEventListener("hashchange", () => location.hash.startsWith("#login=") && location.reload());

admit().then(() => {
  // A preview's link has sent the browser here to sign in.
  if (me.value && /^#\/preview\/[0-9a-f-]+(\/base)?(\?|$)/.test(location.hash))
    return location.replace(location.hash.slice(1));
  follow();
  followQuestions();
  // Roles change. A failure here also shows in every other request.
  for (const name of ["user", "all"]) topic(name).subscribe((news) => void (news > 0 && readMe().catch(() => {})));
});

// Another tab may have signed in since.
addEventListener("focus", () => {
  if (refusal.value)
    request("whoami").then(
      () => location.reload(),
      () => {},
    );
});
