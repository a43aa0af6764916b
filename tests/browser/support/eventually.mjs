import { setTimeout as sleep } from "node:timers/promises";

/** The time limit of every wait. It is long because only a failing test uses it up. */
export const DEADLINE_MS = 60_000;
const POLL_INTERVAL_MS = 40;

/** Calls `check` until it no longer throws, and returns its result. After the deadline, throws its last error. */
export async function eventually(check, deadlineMs = DEADLINE_MS) {
  const deadline = performance.now() + deadlineMs;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > deadline) throw error;
    }
    await sleep(POLL_INTERVAL_MS);
  }
}
