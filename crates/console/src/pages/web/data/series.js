// The labels, the rules and the chart of a time series.

import { svg } from "/chart.js";
import { date, h, period, raw, soft } from "/data/format.js";

/** @typedef {{ text: string }} Text */
/** @typedef {{ ms: number, min: number, mean: number, max: number, samples: number }} Point */

const BOTTOM = 22;
const TOP = 8;
/** The room of a character in a label, and between the labels and the plot. */
const CHARACTER_WIDTH = 7.5;
const LABEL_GAP = 10;
const DOT_RADIUS = 3;
/** The line breaks where this many samples in a row are missing, judged by their usual distance. */
const MISSING_SAMPLES_MIN = 4;

/** Small times are counters of the application. @param {number} ms */
const isDate = (ms) => ms > 1e11 && date(ms) !== null;
/** @param {number} ms */
const timeText = (ms) => (isDate(ms) ? date(ms) : String(ms));

/** @param {Text} cell */
export const sampleTime = ({ text }) => [h("code", {}, text), isDate(Number(text)) && [" ", h("small", {}, date(Number(text)))]];
/** @param {Text} cell */
export const sampleValue = ({ text }) => h("code", {}, String(Number(text)));

/**
 * Round numbers from at most `min` to at least `max`, with labels that have enough digits to tell them apart.
 * @param {number} min
 * @param {number} max
 */
function ticksAround(min, max) {
  const size = Math.max(Math.abs(min), Math.abs(max));
  // A double has about 15 digits, so smaller steps would give equal ticks.
  const rough = min === max ? size / 1000 : Math.max(max / 3 - min / 3, size / 1e15);
  const exponent = Math.floor(Math.log10(Math.max(rough || 1, 1e-300)));
  const step = Math.min([1, 2, 5].map((factor) => factor * 10 ** exponent).find((step) => step >= rough) ?? 10 ** (exponent + 1), 1e308);
  const [first, last] = min === max ? [Math.round(min / step) - 1, Math.round(min / step) + 1] : [Math.floor(min / step), Math.ceil(max / step)];
  const isPlain = size < 1e16 && (exponent > -7 || size >= 1e-3);
  const format = new Intl.NumberFormat(
    "en",
    isPlain
      ? { maximumFractionDigits: Math.max(-exponent, 0) }
      : { notation: "scientific", maximumFractionDigits: Math.max(Math.floor(Math.log10(size)) - exponent + 1, 0) },
  );
  const values = Array.from({ length: Math.max(last - first, 1) + 1 }, (_, number) => (first + number) * step);
  const finite = new Set(values.map((value) => Math.max(Math.min(value, Number.MAX_VALUE), -Number.MAX_VALUE)));
  return [...finite].map((value) => ({ value, label: format.format(value) }));
}

/** A bucket that has only NaN has no values. @param {Point} point */
const hasValues = ({ min, mean, max }) => [min, mean, max].every(Number.isFinite);

/**
 * The median of the times between a sample and the next. The samples of a bucket count as evenly spread.
 * @param {Point[]} points
 * @param {number} bucketMs
 */
function usualDistance(points, bucketMs) {
  const within = points.map(({ samples }) => ({ ms: bucketMs / samples, times: samples - 1 }));
  const between = points.slice(1).map(({ ms }, place) => ({ ms: ms - points[place].ms, times: 1 }));
  const distances = [...within, ...between].sort((one, other) => one.ms - other.ms);
  let left = distances.reduce((sum, { times }) => sum + times, 0) / 2;
  for (const { ms, times } of distances) {
    left -= times;
    if (left <= 0) return ms;
  }
  return bucketMs;
}

/**
 * The runs of points that a line connects. A run ends at NaN, and where samples are missing.
 * @param {Point[]} points
 * @param {number} bucketMs
 */
function runsOf(points, bucketMs) {
  const distanceMax = bucketMs + MISSING_SAMPLES_MIN * usualDistance(points, bucketMs);
  /** @type {Point[][]} */
  const runs = [];
  for (const [place, point] of points.entries()) {
    if (!hasValues(point)) continue;
    const before = points[place - 1];
    if (before && hasValues(before) && point.ms - before.ms <= distanceMax) runs[runs.length - 1].push(point);
    else runs.push([point]);
  }
  return runs;
}

/**
 * Draws the means as a line, and each bucket's span from minimum to maximum behind it. A point without neighbours is a dot.
 * @param {Element} plot
 * @param {Point[]} points
 * @param {Point[][]} runs
 */
function draw(plot, points, runs) {
  const { width, height } = plot.getBoundingClientRect();
  const drawn = runs.flat();
  const ticks = ticksAround(Math.min(...drawn.map((point) => point.min)), Math.max(...drawn.map((point) => point.max)));
  const left = Math.max(...ticks.map(({ label }) => label.length)) * CHARACTER_WIDTH + LABEL_GAP;
  const [start, end] = [points[0].ms, points[points.length - 1].ms];
  // Halves keep the differences of the largest doubles finite.
  const [low, high] = [ticks[0].value / 2, ticks[ticks.length - 1].value / 2];
  /** @param {number} ms */
  const x = (ms) => (left + (end > start ? (ms - start) / (end - start) : 0.5) * (width - left)).toFixed(1);
  /** @param {number} value */
  const y = (value) => height - BOTTOM - ((value / 2 - low) / (high - low)) * (height - BOTTOM - TOP);
  /** @type {(some: Point[], field: keyof Point) => string} */
  const steps = (some, field) => some.map((point) => `${x(point.ms)} ${y(point[field]).toFixed(1)}`).join("L");
  /** @type {(ms: number, at: number | string, anchor: string) => Element} */
  const time = (ms, at, anchor) => svg("text", { x: at, y: height - 3, "text-anchor": anchor }, timeText(ms));
  plot.replaceChildren(
    ...ticks.flatMap(({ value, label }) => [
      svg("path", { class: "grid", d: `M${left} ${y(value)}H${width}` }),
      svg("text", { class: "tick", x: left - LABEL_GAP, y: y(value) + 4, "text-anchor": "end" }, label),
    ]),
    ...(end > start ? [time(start, 0, "start"), time(end, width, "end")] : [time(start, x(start), "middle")]),
    ...runs.flatMap((run) => [
      svg("path", { class: "band", d: `M${steps(run, "max")}L${steps([...run].reverse(), "min")}Z` }),
      run.length > 1
        ? svg("path", { class: "line reads", d: `M${steps(run, "mean")}` })
        : svg("circle", { class: "point", cx: x(run[0].ms), cy: y(run[0].mean), r: DOT_RADIUS }),
    ]),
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

/** @param {{ points: [number, Text, Text, Text, Text][], bucket_ms: number }} page */
export function seriesChart({ points: rows, bucket_ms }) {
  const points = rows.map(([ms, ...cells]) => {
    const [min, mean, max, samples] = cells.map(({ text }) => Number(text));
    return { ms, min, mean, max, samples };
  });
  const runs = runsOf(points, bucket_ms);
  if (runs.length === 0) return [];
  const plot = svg("svg", { class: "plot", role: "img", "aria-label": "The samples over time" });
  new ResizeObserver(() => draw(plot, points, runs)).observe(plot);
  return [h("figure", {}, h("figcaption", { class: "legend" }, `Mean, minimum and maximum of every ${duration(bucket_ms)}`), plot)];
}
