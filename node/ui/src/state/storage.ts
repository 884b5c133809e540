// Local storage, which some browsers refuse: then values last as long as the page.

const refused = new Map<string, string>();

export function stored(name: string): string | undefined {
  try {
    return refused.get(name) ?? localStorage.getItem(`stratavore.${name}`) ?? undefined;
  } catch {
    return undefined;
  }
}

/** The empty value removes it. Returns whether the browser has taken it. */
export function store(name: string, value: string): boolean {
  try {
    if (value) localStorage.setItem(`stratavore.${name}`, value);
    else localStorage.removeItem(`stratavore.${name}`);
    refused.delete(name);
    return true;
  } catch {
    refused.set(name, value);
    return false;
  }
}

/** Removes all whose names begin with `prefix`. */
export function forget(prefix: string): void {
  try {
    for (const key of Object.keys(localStorage))
      if (key.startsWith(`stratavore.${prefix}`)) localStorage.removeItem(key);
  } catch {
    // Then nothing was stored.
  }
}
