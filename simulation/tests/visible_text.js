// Runs the script of an `explain` page without a browser. Prints the visible text of each element with an id, as JSON.

const page = require("fs").readFileSync(process.argv[1], "utf8");
const [data, script] = [...page.matchAll(/<script[^>]*>(.*?)<\/script>/gs)].map((match) => match[1]);

// Replaces all other parts of a browser. Accepts every call and every property, and counts as 1000 pixels.
const stub = new Proxy(() => stub, { get: (_, name) => (name === Symbol.toPrimitive ? () => 1000 : stub), set: () => true });
const withStubs = (object) => new Proxy(object, { get: (_, name) => object[name] ?? stub });
const createElement = (tag) => withStubs({
  tag, textContent: "", value: "", open: false, children: [],
  append(...children) { this.children.push(...children); },
  replaceChildren(...children) { this.children = children; },
});
const elements = {};
const getElementById = (id) => (elements[id] ??= createElement("div"));
getElementById("run").textContent = data;

const frames = [];
require("vm").runInNewContext(script, {
  document: withStubs({ createElement, getElementById }),
  window: stub, location: stub, matchMedia: stub, getComputedStyle: stub, clearTimeout: stub,
  requestAnimationFrame: (frame) => frames.push(frame),
  setTimeout: (frame) => frames.push(frame),
});
for (const frame of frames) frame();

const visibleText = (node) => {
  if (typeof node === "string") return node;
  const children = node.children.filter((child) => node.tag !== "details" || node.open || child.tag === "summary");
  return [node.textContent, ...children.map(visibleText)].join(" ");
};
delete elements.run;
console.log(JSON.stringify(Object.fromEntries(Object.entries(elements).map(([id, node]) => [id, visibleText(node)]))));
