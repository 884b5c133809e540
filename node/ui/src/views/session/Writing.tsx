// What the fields for messages and comments share.

import type { TextareaHTMLAttributes } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { isUnkept } from "../../state/kept";

interface Props extends Omit<TextareaHTMLAttributes<HTMLTextAreaElement>, "role"> {
  value: string;
  onText(text: string): void;
  takesFocus?: boolean;
}

/** As high as its text. Only some browsers can do that by CSS. */
export function GrowingField({ onText, takesFocus, ...attributes }: Props) {
  const field = useRef<HTMLTextAreaElement>(null);
  useLayoutEffect(() => {
    if (CSS.supports("field-sizing", "content")) return;
    const { style } = field.current!;
    style.height = "auto";
    style.height = `${field.current!.scrollHeight + 2}px`;
  }, [attributes.value]);
  useLayoutEffect(() => void (takesFocus && field.current!.focus()), [takesFocus]);
  return (
    <textarea
      class="growing"
      ref={field}
      rows={1}
      onInput={(event) => onText(event.currentTarget.value)}
      {...attributes}
    />
  );
}

export const isSubmit = (event: KeyboardEvent): boolean => event.key === "Enter" && (event.ctrlKey || event.metaKey);

export function Unkept() {
  if (!isUnkept.value) return null;
  return (
    <p class="note waiting" role="alert">
      This browser refuses to store your drafts, so a reload would lose them. Send them before you leave the page.
    </p>
  );
}
