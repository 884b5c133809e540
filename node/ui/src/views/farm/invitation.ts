// Makes a person's join token, in the format of certs/src/token.rs. The cluster gets only the hash of its secret.

import { change, Failure, fromBase64, toBase64 } from "../../api/http";
import type { Roles } from "../../api/types";
import { joinCommand } from "../../format";

const DIGITS = "0123456789abcdefghjkmnpqrstvwxyz";

function base32(bytes: Uint8Array): string {
  const bits = Array.from(bytes, (byte) => byte.toString(2).padStart(8, "0")).join("");
  return bits.replace(/.{1,5}/g, (digit) => DIGITS[Number.parseInt(digit.padEnd(5, "0"), 2)]!);
}

/** Returns the command with which the person logs in, and until when it works. */
export async function invite(roles: Roles, ttl_ms: number, name: string): Promise<{ command: string; until: number }> {
  if (!crypto.subtle)
    throw new Failure("a page without TLS cannot make a token", "open it with `stratavore ui`", "FAILED_PRECONDITION");
  const secret = crypto.getRandomValues(new Uint8Array(16));
  const token_id = base32(crypto.getRandomValues(new Uint8Array(7))).slice(0, 10);
  const secret_sha256 = toBase64(new Uint8Array(await crypto.subtle.digest("SHA-256", secret)));
  const request = { role: "ROLE_USER", roles, ttl_ms, token_id, secret_sha256, pins_answer: true } as const;
  const { token, cluster_id, ca_pin, join_addresses } = await change("CreateToken", request);
  const text = ["svt1.user", cluster_id.slice(0, 8), base32(fromBase64(ca_pin)), token_id, base32(secret)].join(".");
  const login = joinCommand([
    "stratavore",
    "login",
    "--server",
    join_addresses.join(),
    "--token-file",
    "-",
    ...(name ? ["--user", name] : []),
  ]);
  return { command: `echo '${text}' | ${login}`, until: token!.expires_at_unix_ms };
}
