// Draws two lines over the last hour at most. Everything is SVG of the size that it has on the screen, so text stays sharp.

const SVG = "http://www.w3.org/2000/svg";
const LEFT = 56;
const BOTTOM = 22;
const TOP = 8;

export function svg(name, attributes, ...children) {
  const element = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
}

/// Round numbers from 0 to at least `max`, three or four of them.
function linearTicks(max) {
  const rough = Math.max(max, 1) / 3;
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((step) => step >= rough);
  return Array.from({ length: Math.ceil(Math.max(max, 1) / step) + 1 }, (_, number) => number * step);
}

/// Powers of ten around the values.
function logarithmicTicks(min, max) {
  const from = Math.floor(Math.log10(min));
  const to = Math.max(Math.ceil(Math.log10(max)), from + 1);
  return Array.from({ length: to - from + 1 }, (_, number) => 10 ** (from + number));
}

/// A chart in `figure`. `lines` are [class, name] pairs, `format` writes a value.
export function chart(figure, { lines, format, isLogarithmic }) {
  const plot = svg("svg", { class: "plot", role: "img" });
  const values = lines.map(([style, name]) => {
    const sample = svg("svg", { viewBox: "0 0 24 8" }, svg("path", { class: `line ${style}`, d: "M0 4H24" }));
    const value = document.createElement("span");
    const legend = document.createElement("span");
    legend.className = "legend";
    legend.append(sample, `${name} `, value);
    figure.querySelector("figcaption").append(legend);
    return value;
  });
  figure.append(plot);
  let points = [];
  let chosen = null;

  function draw() {
    const { width, height } = plot.getBoundingClientRect();
    if (points.length === 0 || width === 0) {
      plot.replaceChildren(svg("text", { x: 0, y: height / 2 }, "The first point comes within 20 seconds."));
      return;
    }
    const [start, end] = span(points);
    const all = points.flatMap((point) => point.slice(1)).filter((value) => value !== null && (!isLogarithmic || value > 0));
    const max = Math.max(...all, isLogarithmic ? 1000 : 1);
    const ticks = isLogarithmic ? logarithmicTicks(Math.min(...all, 1000), max) : linearTicks(max);
    const scale = isLogarithmic ? (value) => Math.log10(Math.max(value, ticks[0])) : (value) => value;
    const [low, high] = [scale(ticks[0]), scale(ticks.at(-1))];
    const x = (second) => LEFT + ((second - start) / (end - start)) * (width - LEFT);
    const y = (value) => height - BOTTOM - ((scale(value) - low) / (high - low)) * (height - BOTTOM - TOP);

    const grid = ticks.flatMap((tick) => [
      svg("path", { class: "grid", d: `M${LEFT} ${y(tick)}H${width}` }),
      svg("text", { x: LEFT - 10, y: y(tick) + 4, "text-anchor": "end" }, format(tick)),
    ]);
    const minutes = Math.round((end - start) / 60);
    const times = [
      svg("text", { x: LEFT, y: height - 3 }, `${minutes} min ago`),
      svg("text", { x: width, y: height - 3, "text-anchor": "end" }, "now"),
    ];
    const paths = lines.map(([style], line) => svg("path", { class: `line ${style}`, d: path(points, line + 1, x, y) }));
    const shown = chosen ?? points.at(-1);
    const cursor = chosen ? [svg("path", { class: "cursor", d: `M${x(chosen[0])} ${TOP}V${height - BOTTOM}` })] : [];
    plot.replaceChildren(...grid, ...times, ...cursor, ...paths);
    values.forEach((value, line) => (value.textContent = shown[line + 1] === null ? "–" : format(shown[line + 1])));
  }

  plot.addEventListener("pointermove", (event) => {
    const { left, width } = plot.getBoundingClientRect();
    if (points.length === 0) return;
    const [start, end] = span(points);
    const second = start + ((event.clientX - left - LEFT) / (width - LEFT)) * (end - start);
    chosen = points.reduce((best, point) => (Math.abs(point[0] - second) < Math.abs(best[0] - second) ? point : best), points[0]);
    draw();
  });
  plot.addEventListener("pointerleave", () => {
    chosen = null;
    draw();
  });
  new ResizeObserver(draw).observe(plot);
  return (news) => {
    points = news;
    draw();
  };
}

/// The first and last second to show: two minutes at least, so that a young cluster has no line of two points across the page.
function span(points) {
  const end = points.at(-1)[0];
  return [Math.min(points[0][0], end - 120), end];
}

/// The path of a line. It is interrupted where nothing is known.
function path(points, column, x, y) {
  let [steps, before] = ["", null];
  for (const point of points) {
    if (point[column] === null) {
      before = null;
      continue;
    }
    const isNext = before !== null && point[0] - before < 15;
    // A point without neighbours is a dot.
    steps += `${isNext ? "L" : "M"}${x(point[0]).toFixed(1)} ${y(point[column]).toFixed(1)}${isNext ? "" : "h0.1"}`;
    before = point[0];
  }
  return steps;
}
