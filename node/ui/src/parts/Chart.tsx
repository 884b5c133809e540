import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { dark } from "../state/screen";

const DAY_S = 86_400;
const HEIGHT = 220;
const dates = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric", timeZone: "UTC" });
const date = (day: number) => dates.format(day * DAY_S * 1000);

interface Props {
  /** Counted from 1970. */
  firstDay: number;
  values: number[];
  limit?: number;
  show(value: number): string;
}

/** A bar for each day, and a line for a daily budget. */
export function Chart({ firstDay, values, limit, show }: Props) {
  const box = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const element = box.current!;
    const colour = (name: string) => getComputedStyle(element).getPropertyValue(name);
    const axis = {
      stroke: colour("--quiet"),
      font: `12px ${getComputedStyle(element).fontFamily}`,
      ticks: { show: false },
    };
    const value = (_: uPlot, amount: number | null) => (amount === null ? "–" : show(amount));
    const bars = {
      label: "Spent",
      value,
      fill: colour("--accent"),
      width: 0,
      points: { show: false },
      paths: uPlot.paths.bars!({ size: [0.7, 40], radius: 0.12 }),
    };
    const line = { label: "Daily budget", value, stroke: colour("--failed"), dash: [6, 5], points: { show: false } };
    const chart = new uPlot(
      {
        width: element.clientWidth,
        height: HEIGHT,
        cursor: { y: false, drag: { x: false }, points: { show: false } },
        scales: {
          x: { time: false, range: [firstDay - 0.6, firstDay + values.length - 0.4] },
          y: { range: [0, Math.max(1, limit ?? 0, ...values) * 1.1] },
        },
        axes: [
          {
            ...axis,
            size: 30,
            space: 70,
            incrs: [1, 2, 7, 14, 30],
            grid: { show: false },
            values: (_, days) => days.map(date),
          },
          {
            ...axis,
            size: 64,
            grid: { stroke: colour("--line"), width: 1 },
            values: (_, amounts) => amounts.map(show),
          },
        ],
        series: [{ label: "Day", value: (_, day) => (day === null ? "–" : date(day)) }, bars, ...(limit ? [line] : [])],
      },
      [values.map((_, at) => firstDay + at), values, ...(limit ? [values.map(() => limit)] : [])],
      element,
    );

    const observer = new ResizeObserver(() => chart.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => (observer.disconnect(), chart.destroy());
  }, [firstDay, values.join(), limit, show, dark.value]);
  const spoken = values.flatMap((value, at) => (value ? [`${date(firstDay + at)}: ${show(value)}`] : []));
  return <div class="chart" ref={box} role="img" aria-label={`Spending by day. ${spoken.join(", ")}`} />;
}
