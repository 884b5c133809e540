// Vite's checks of Host and Origin keep their defaults.
const echo = ({ ws }) => void ws.on("shop:echo", (data, client) => client.send("shop:echo", data));

export default { plugins: [{ name: "echo", configureServer: echo }] };
