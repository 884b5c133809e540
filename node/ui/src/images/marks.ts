// A text names each of its images as `[image NAME]`.

const MARK = /\[image ([0-9a-f-]{36}\.(?:png|jpg))\]/g;

export const markOf = (name: string): string => `[image ${name}]`;
export const imagesIn = (text: string): string[] => Array.from(text.matchAll(MARK), ([, name]) => name!);
export const withoutImages = (text: string): string => text.replace(MARK, "").trim();
export const withImages = (text: string, names: string[]): string => [text, ...names.map(markOf)].join("\n").trim();
