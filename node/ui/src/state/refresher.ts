import { sleep } from "../api/http";

/** Runs `work` one at a time, at most once in `pause` ms, and once more if it was asked for meanwhile. */
export function refresher(work: () => Promise<void>, pause: number): () => void {
  let running = false;
  let wanted = false;
  return async () => {
    wanted = true;
    if (running) return;
    running = true;
    try {
      while (wanted) {
        wanted = false;
        await work();
        await sleep(pause);
      }
    } finally {
      running = false;
    }
  };
}
