document.querySelector("h1").textContent = "Old shop";

// Vite's server sends this event on to its clients, so it makes a round trip over the WebSocket.
import.meta.hot.on("shop:echo", ({ text }) => document.body.append(text));
import.meta.hot.send("shop:echo", { text: "The WebSocket works." });
