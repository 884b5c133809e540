import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { number } from "../format";

const STEP = 50;

interface Props<T> {
  items: T[];
  first: number;
  children(shown: T[]): ComponentChildren;
}

/** Draws the `first` items, and more at each press. */
export function Paged<T>({ items, first, children }: Props<T>) {
  const [limit, setLimit] = useState(first);
  return (
    <>
      {children(items.slice(0, limit))}
      {items.length > limit && (
        <button onClick={() => setLimit(limit + STEP)}>Show more ({number(items.length - limit)} left)</button>
      )}
    </>
  );
}
