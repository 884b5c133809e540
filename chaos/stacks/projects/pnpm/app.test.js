const assert = require("node:assert");
const test = require("node:test");
const { twice } = require("tiny");

test("positive", () => assert.equal(twice(21), 42));
test("negative", () => assert.equal(twice(-1), -2));
