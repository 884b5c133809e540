const PATHS = {
  sessions: "M4 5h16v14H4zM8 10l3 2.5L8 15M13 15h3",
  inbox: "M4 13l2.5-8h11l2.5 8v6H4zM4 13h5l1 2.5h4l1-2.5h5",
  hosts: "M4 4.5h16v6H4zM4 13.5h16v6H4zM7.5 7.5h.01M7.5 16.5h.01",
  queue: "M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16M12 8v4.5l3 1.5",
  budgets: "M4 20h16M7 16v-4M12 16V5M17 16V9",
  cluster:
    "M12 3.5a2.5 2.5 0 1 0 .01 0M5.5 15a2.5 2.5 0 1 0 .01 0M18.5 15a2.5 2.5 0 1 0 .01 0M10.7 8.3l-4 7M13.3 8.3l4 7M8 17.5h8",
  audit: "M6 3.5h12v17H6zM9.5 8h5M9.5 12h5M9.5 16h2.5",
  plus: "M12 5v14M5 12h14",
  back: "M14.5 5.5L8 12l6.5 6.5",
  search: "M10.5 4.5a6 6 0 1 0 .01 0M15 15l4.5 4.5",
  theme: "M19.5 14A8 8 0 0 1 10 4.5a8 8 0 1 0 9.5 9.5",
  keys: "M3 7h18v11H3zM7 11h.01M11 11h.01M15 11h2M8 14.5h8",
  leave: "M10 5H5v14h5M15 8l4 4-4 4M19 12H10",
  check: "M5 12.5l4.5 4.5L19 7.5",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
