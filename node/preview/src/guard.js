// Runs first in each page of a preview. The proxy defines `settings` before it.
document.currentScript?.remove();

const isLocal = ({ hostname }) => /^(localhost|127\.0\.0\.1|0\.0\.0\.0|\[::1\])$/.test(hostname);

/** The address of a request, with `localhost:PORT` replaced by the preview's server that has this port. */
const inPreview = (address) => {
  let url;
  try {
    url = new URL(address, document.baseURI);
  } catch {
    return address;
  }
  const prefix = settings.prefixes[url.port];
  const meansServer = isLocal(url) || (url.hostname === location.hostname && url.port !== location.port);
  if (prefix === undefined || !meansServer) return address;
  const origin = url.protocol.startsWith("ws") ? location.origin.replace("http", "ws") : location.origin;
  return origin + prefix + url.pathname + url.search;
};

const realFetch = fetch;
window.fetch = (input, options) => {
  if (!(input instanceof Request)) return realFetch(inPreview(input), options);
  const url = inPreview(input.url);
  if (url === input.url) return realFetch(input, options);
  // Over HTTP/1.1, browsers cannot send a body as a stream.
  const { method, headers, credentials, cache, redirect, signal } = input;
  const body = ["GET", "HEAD"].includes(method) ? Promise.resolve() : input.arrayBuffer();
  return body.then((body) => realFetch(url, { method, headers, credentials, cache, redirect, signal, body, ...options }));
};
const realOpen = XMLHttpRequest.prototype.open;
XMLHttpRequest.prototype.open = function (method, url, ...rest) {
  return realOpen.call(this, method, inPreview(url), ...rest);
};
for (const name of ["WebSocket", "EventSource"]) {
  window[name] = new Proxy(window[name], {
    construct: (type, [url, ...rest], subtype) => Reflect.construct(type, [inPreview(url), ...rest], subtype),
  });
}

const add = (parent, tag, style, textContent = "") => {
  const element = Object.assign(document.createElement(tag), { textContent });
  element.style.cssText = style;
  return parent.appendChild(element);
};

let notices;
/** A notice waits for the page to load, so that it does not disturb a framework that compares the page with its own. */
const show = (role, text, onClose) => {
  if (document.readyState !== "complete") return addEventListener("load", () => setTimeout(show, 0, role, text, onClose));
  if (!notices?.host.isConnected) {
    const place = "position:fixed;right:12px;bottom:12px;z-index:2147483647;max-width:min(28rem,calc(100vw - 24px))";
    notices = add(document.documentElement, "stratavore-notices", `all:initial;${place}`).attachShadow({ mode: "open" });
  }
  const colour = role === "alert" ? "#8a1c1c" : "#1f2937";
  const look = `margin-top:8px;padding:12px;border-radius:8px;background:${colour};color:#fff;font:14px/1.4 system-ui`;
  const notice = add(notices, "div", `${look};display:flex;gap:12px;align-items:start;box-shadow:0 0 0 1px #fff6`);
  notice.setAttribute("role", role);
  add(notice, "span", "white-space:pre-wrap;overflow-wrap:anywhere", text);
  add(notice, "button", "font:inherit;cursor:pointer", "Close").onclick = () => {
    notice.remove();
    onClose?.();
  };
};

const explained = new Set();
addEventListener("securitypolicyviolation", ({ blockedURI, originalPolicy }) => {
  if (!originalPolicy.includes("wss://*; frame-src") || !/^(http|ws)s?:/.test(blockedURI)) return;
  const url = new URL(blockedURI);
  if (explained.has(url.origin)) return;
  explained.add(url.origin);
  const prefix = isLocal(url) ? settings.prefixes[url.port] : undefined;
  const why =
    prefix !== undefined
      ? `That address is on your own computer. In the application, use the path ${prefix}/ instead.`
      : isLocal(url) || url.hostname === location.hostname
        ? `That address is not part of the preview. Add the server with port ${url.port || 80} under preview.servers in .stratavore.yaml.`
        : "A preview can call other sites only over HTTPS on port 443, which keeps it away from servers on your own computer.";
  show("alert", `Stratavore blocked a request to ${url.origin}. ${why}`);
});

const CLOSED = "stratavore-closed-note";
if (settings.note && window === top && sessionStorage.getItem(CLOSED) !== settings.note) {
  show("status", `Note for this preview: ${settings.note}`, () => sessionStorage.setItem(CLOSED, settings.note));
}
