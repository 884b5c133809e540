import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

/** Beyond both edges, so that Tab and the arrow keys always find a next row. */
const SPARE_PX = 300;

/** Where each list was scrolled to, for coming back to it. */
const places = new Map<string, { resetOn?: string; top: number }>();

interface Props<T> {
  label: string;
  items: T[];
  height(item: T): number;
  id(item: T): string;
  children(item: T): ComponentChildren;
  /** Another value scrolls to the top. */
  resetOn?: string;
}

/** Renders only the items in sight. */
export function VirtualList<T>({ label, items, height, id, children, resetOn }: Props<T>) {
  const box = useRef<HTMLDivElement>(null);
  const [view, setView] = useState({ top: 0, height: innerHeight });
  const measure = () => box.current && setView({ top: box.current.scrollTop, height: box.current.clientHeight });
  const onScroll = () => {
    if (box.current) places.set(label, { resetOn, top: box.current.scrollTop });
    measure();
  };
  useLayoutEffect(() => {
    const observer = new ResizeObserver(measure);
    observer.observe(box.current!);
    return () => observer.disconnect();
  }, []);
  useLayoutEffect(() => {
    const place = places.get(label);
    box.current!.scrollTo(0, place && place.resetOn === resetOn ? place.top : 0);
    measure();
  }, [resetOn]);
  const tops = useMemo(() => {
    const tops = new Float64Array(items.length + 1);
    items.forEach((item, at) => (tops[at + 1] = tops[at]! + height(item)));
    return tops;
  }, [items, height]);
  const total = tops[items.length]!;
  const top = Math.min(view.top, total - view.height);
  const first = indexAt(tops, top - SPARE_PX);
  const shown = items.slice(first, indexAt(tops, Math.max(0, top) + view.height + SPARE_PX) + 1);
  return (
    <div class="card list" ref={box} onScroll={onScroll}>
      <ul aria-label={label} style={{ height: `${total}px`, paddingTop: `${tops[first]}px` }}>
        {shown.map((item, at) => (
          <li
            key={id(item)}
            style={{ height: `${height(item)}px` }}
            aria-posinset={first + at + 1}
            aria-setsize={items.length}
          >
            {children(item)}
          </li>
        ))}
      </ul>
    </div>
  );
}

/** The last item that begins at or before `y`. */
function indexAt(tops: Float64Array, y: number): number {
  let [low, high] = [0, tops.length - 1];
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if (tops[middle]! <= y) low = middle;
    else high = middle;
  }
  return low;
}
