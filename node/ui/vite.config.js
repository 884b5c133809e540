export default {
  // Relative, so that a reverse proxy may serve the page under any path.
  base: "./",
  build: {
    assetsDir: "",
    modulePreload: { polyfill: false },
    license: { fileName: "licenses.txt" },
    reportCompressedSize: false,
  },
};
