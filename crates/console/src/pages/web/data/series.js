// The labels, the rules and the chart of a time series.

import { svg } from "/chart.js";
import { date, h, period, raw, soft } from "/data/format.js";

/** @typedef {{ text: string }} Text */
/** @typedef {{ ms: number, min: number, mean: number, max: number }} Point */

const LEFT = 64;
const BOTTOM = 22;
const TOP = 8;

/** Small times are counters of the application. @param {number} ms */
const isDate = (ms) => ms > 1e11 && date(ms) !== null;
/** @param {number} ms */
const timeText = (ms) => (isDate(ms) ? date(ms) : String(ms));
/** @param {number} value */
const short = (value) => (Math.abs(value) >= 1e7 ? value.toExponential(2) : String(Number(value.toPrecision(5))));

/** @param {number} ms */
export const sampleTime = (ms) => [h("code", {}, String(ms)), isDate(ms) && [" ", h("small", {}, date(ms))]];
/** @param {Text} cell */
export const sampleValue = ({ text }) => h("code", {}, String(Number(text)));

/**
 * Round numbers from at most `min` to at least `max`.
 * @param {number} min
 * @param {number} max
 */
function ticksAround(min, max) {
  const rough = Math.max(max / 3 - min / 3, Math.abs(max) / 1000) || 1;
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((step) => step >= rough) ?? rough;
  const first = Math.floor(min / step);
  return Array.from({ length: Math.max(Math.ceil(max / step) - first, 1) + 1 }, (_, number) => (first + number) * step);
}

/**
 * Draws the means as a line, and each bucket's span from minimum to maximum behind it.
 * @param {Element} plot
 * @param {Point[]} points
 */
function draw(plot, points) {
  const { width, height } = plot.getBoundingClientRect();
  const ticks = ticksAround(Math.min(...points.map((point) => point.min)), Math.max(...points.map((point) => point.max)));
  const [start, end] = [points[0].ms, points[points.length - 1].ms];
  /** @param {number} ms */
  const x = (ms) => (LEFT + ((ms - start) / (end - start || 1)) * (width - LEFT)).toFixed(1);
  /** @param {number} value */
  const y = (value) => height - BOTTOM - ((value - ticks[0]) / (ticks[ticks.length - 1] - ticks[0])) * (height - BOTTOM - TOP);
  /** @type {(some: Point[], field: keyof Point) => string} */
  const steps = (some, field) => some.map((point) => `${x(point.ms)} ${y(point[field]).toFixed(1)}`).join("L");
  plot.replaceChildren(
    ...ticks.flatMap((tick) => [
      svg("path", { class: "grid", d: `M${LEFT} ${y(tick)}H${width}` }),
      svg("text", { x: LEFT - 10, y: y(tick) + 4, "text-anchor": "end" }, short(tick)),
    ]),
    svg("text", { x: 0, y: height - 3 }, timeText(start)),
    svg("text", { x: width, y: height - 3, "text-anchor": "end" }, timeText(end)),
    svg("path", { class: "band", d: `M${steps(points, "max")}L${steps([...points].reverse(), "min")}Z` }),
    svg("path", { class: "line reads", d: `M${steps(points, "mean")}h0.1` }),
  );
}

/** @param {number} ms */
const duration = (ms) => (ms < 1000 ? `${ms} ms` : period(ms / 1000));

/** @param {{ labels: Text[], retention_ms: number, source: Text | null, rules: [Text, number, Text][] }} page */
export function seriesFacts({ labels, retention_ms, source, rules }) {
  const named = labels.map((label, place) => (place % 2 ? raw(label.text) : [place > 0 && ", ", soft(raw(label.text), "=")]));
  return [
    labels.length > 0 && h("p", {}, "Labels: ", named),
    h("p", {}, retention_ms === 0 ? "Keeps all samples." : `Keeps the samples of the last ${duration(retention_ms)}.`),
    source && h("p", {}, "Filled by a rule of ", raw(source.text)),
    ...rules.map(([key, ms, aggregator]) => h("p", {}, `Rule: ${aggregator.text} of every ${duration(ms)} into `, raw(key.text))),
  ];
}

/** @param {{ points: [number, Text, Text, Text][], bucket_ms: number }} page */
export function seriesChart({ points: rows, bucket_ms }) {
  const all = rows.map(([ms, min, mean, max]) => ({ ms, min: Number(min.text), mean: Number(mean.text), max: Number(max.text) }));
  const points = all.filter(({ min, max }) => Number.isFinite(max - min));
  if (points.length === 0) return [];
  const plot = svg("svg", { class: "plot", role: "img", "aria-label": "The samples over time" });
  new ResizeObserver(() => draw(plot, points)).observe(plot);
  return [h("figure", {}, h("figcaption", { class: "legend" }, `Mean, minimum and maximum of every ${duration(bucket_ms)}`), plot)];
}
