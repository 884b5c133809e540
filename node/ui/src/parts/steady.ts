import { useEffect, useRef, useState } from "preact/hooks";

/** Longer than it takes to see a change and hold back a finger. */
const STEADY_MS = 600;

/**
 * Whether an element has been where it is for long enough to be pressed on purpose. Scrolling is the person's own doing and does
 * not count. `ready` is for drawing; `isReady` looks again, for the moment of the press.
 */
export function useSteady<E extends HTMLElement>() {
  const ref = useRef<E>(null);
  const last = useRef({ place: "", since: 0 });
  const [ready, setReady] = useState(false);
  const isReady = () => {
    let place = "";
    if (ref.current && !document.hidden) {
      let { top, left } = ref.current.getBoundingClientRect();
      for (let outer = ref.current.parentElement; outer; outer = outer.parentElement) top += outer.scrollTop;
      place = `${Math.round(top / 4)} ${Math.round(left / 4)}`;
    }
    if (place !== last.current.place) last.current = { place, since: performance.now() };
    const steady = place !== "" && performance.now() - last.current.since >= STEADY_MS;
    setReady(steady);
    return steady;
  };
  useEffect(() => {
    isReady();
    const timer = setInterval(isReady, 100);
    addEventListener("resize", isReady);
    return () => (clearInterval(timer), removeEventListener("resize", isReady));
  }, []);
  return { ref, ready, isReady };
}
