// Local storage, which some browsers refuse: then values last as long as the page.

const kept = new Map<string, string>();

export function stored(name: string): string | undefined {
  try {
    return localStorage.getItem(`stratavore.${name}`) ?? kept.get(name);
  } catch {
    return kept.get(name);
  }
}

export function store(name: string, value: string): void {
  kept.set(name, value);
  try {
    localStorage.setItem(`stratavore.${name}`, value);
  } catch {
    // It is kept above.
  }
}
