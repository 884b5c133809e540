const PATHS = {
  sessions: "M4 5h16v14H4zM8 10l3 2.5L8 15M13 15h3",
  inbox: "M4 13l2.5-8h11l2.5 8v6H4zM4 13h5l1 2.5h4l1-2.5h5",
  projects: "M3.5 5.5h6l2 2.5h9v11h-17z",
  more: "M4 7h16M4 12h16M4 17h16",
  hosts: "M4 4.5h16v6H4zM4 13.5h16v6H4zM7.5 7.5h.01M7.5 16.5h.01",
  queue: "M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16M12 8v4.5l3 1.5",
  budgets: "M4 20h16M7 16v-4M12 16V5M17 16V9",
  outcomes: "M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16M8.5 12l2.5 2.5 4.5-5",
  cluster:
    "M12 3.5a2.5 2.5 0 1 0 .01 0M5.5 15a2.5 2.5 0 1 0 .01 0M18.5 15a2.5 2.5 0 1 0 .01 0M10.7 8.3l-4 7M13.3 8.3l4 7M8 17.5h8",
  audit: "M6 3.5h12v17H6zM9.5 8h5M9.5 12h5M9.5 16h2.5",
  people: "M9 5a3 3 0 1 0 .01 0M3.5 19a5.5 5 0 0 1 11 0M15.5 5.2a3 3 0 0 1 0 5.6M17.5 14.5a5 5 0 0 1 3 4.5",
  settings: "M4 8h9M17 8h3M15 6a2 2 0 1 0 .01 0M4 16h3M11 16h9M9 14a2 2 0 1 0 .01 0",
  image: "M4 5h16v14H4zM4 16l5-5 5 5 2-2 4 4M15.5 9h.01",
  plus: "M12 5v14M5 12h14",
  back: "M14.5 5.5L8 12l6.5 6.5",
  search: "M10.5 4.5a6 6 0 1 0 .01 0M15 15l4.5 4.5",
  theme: "M19.5 14A8 8 0 0 1 10 4.5a8 8 0 1 0 9.5 9.5",
  keys: "M3 7h18v11H3zM7 11h.01M11 11h.01M15 11h2M8 14.5h8",
  leave: "M10 5H5v14h5M15 8l4 4-4 4M19 12H10",
  check: "M5 12.5l4.5 4.5L19 7.5",
  cross: "M6.5 6.5l11 11M17.5 6.5l-11 11",
  fold: "M9.5 6l6 6-6 6",
  down: "M12 5v14M6 13l6 6 6-6",
  copy: "M9 9h11v11H9zM15 9V4H4v11h5",
  edit: "M4.5 19.5l1-4.5L16 4.5 19.5 8 9 18.5zM13.5 7l3.5 3.5",
  diff: "M12 4v10M7 9h10M7 19h10",
  comment: "M4 5h16v11h-8l-4.5 4v-4H4z",
  fork: "M7 3.5a2 2 0 1 0 .01 0M17 3.5a2 2 0 1 0 .01 0M12 16.5a2 2 0 1 0 .01 0M7 7.5V9a3 3 0 0 0 3 3h4a3 3 0 0 0 3-3V7.5M12 12v4.5",
  pull: "M6 3.5a2 2 0 1 0 .01 0M6 16.5a2 2 0 1 0 .01 0M18 16.5a2 2 0 1 0 .01 0M6 7.5v9M18 16.5V9a3 3 0 0 0-3-3h-3.5M14 3.5L11.5 6 14 8.5",
  rewind: "M9 5L4.5 9.5 9 14M4.5 9.5H14a5 5 0 0 1 0 10h-3",
  beside: "M4 5h16v14H4zM14.5 5v14",
  refresh: "M19 12a7 7 0 1 1-2.2-5.1L19 9M19 4.5V9h-4.5",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
