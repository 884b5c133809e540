// The person's notification channels.

import { useState } from "preact/hooks";
import { call, change, Failure } from "../../api/http";
import type { NotifyChannel } from "../../api/types";
import { sentence } from "../../format";
import { Badge, Problem, Prose, Table } from "../../parts/small";
import { me } from "../../state/me";
import { useAction, useQuery } from "../../state/query";
import { parameter, setParameter } from "../../state/route";
import { Field, Options, Tick, VERBATIM } from "../start/Field";
import { RecentSignIn } from "./RecentSignIn";
import { Remove } from "./Remove";

type Input = "url" | "token" | "to" | "login";

const SERVICES = { ntfy: "ntfy", slack: "Slack", telegram: "Telegram", email: "E-mail" };
const INPUTS: Record<string, [name: Input, label: string, hint: string][]> = {
  ntfy: [
    ["url", "Address of the topic", "Such as https://ntfy.sh/TOPIC, with 24 random characters."],
    ["token", "Access token", "Only if the server needs one."],
  ],
  slack: [["url", "Address of the incoming webhook", "Slack shows it when you add one to a channel."]],
  telegram: [
    ["token", "Token of the bot", "BotFather gives it."],
    ["to", "Number of the chat", "A bot that your team uses here answers with it."],
  ],
  email: [
    ["to", "Your address", ""],
    ["url", "Mail server", "Such as smtps://mail.example.org."],
    ["login", "Login there", ""],
    ["token", "Password there", ""],
  ],
};
const EVENTS = {
  questions: "A session has a question",
  ends: "A session has ended, or a pull request is ready",
  failures: "Something has failed",
  moves: "A session has moved to another host",
  "session.turn_ended": "A turn has ended",
};
const TEXTS = { "": "As much as suits the service", names: "Only names", none: "Only the kind of event" };

export function Channels() {
  const query = useQuery("ListChannels", {}, { every: 10_000 });
  const channels = query.data?.channels ?? [];
  const [notes, setNotes] = useState<string[]>([]);
  const action = useAction();
  const test = async (name: string) => {
    setNotes([]);
    const { failure } = await call("TestChannel", { name });
    if (failure) throw new Failure(failure, "check the channel's address and key", "FAILED_PRECONDITION");
    setNotes(["the service has accepted the test message"]);
  };
  const close = (notes: string[]) => {
    setNotes(notes);
    setParameter("add", "");
    query.refresh();
  };
  const isPhone = me.value?.through === "device" && !me.value.recent_until_unix_ms;
  return (
    <section aria-label="Notifications">
      <h2>Notifications</h2>
      {channels.length > 0 ? (
        <Table
          label="Your channels"
          columns={["Channel", "Tells of", "State", "Action"]}
          rows={channels.map(({ name, destination, events, quiet_hours, state, ...delivery }) => [
            <div>
              {name}
              <p class="quiet">{destination}</p>
              <p class="quiet">{delivery.takes_answers ? "Takes answers" : "Answer in the inbox"}</p>
            </div>,
            <div>
              {events.join(", ")}
              <p class="quiet">{quiet_hours && `Quiet ${quiet_hours}`}</p>
            </div>,
            <div>
              <Badge tone={state === "failing" ? "failed" : "resting"}>{state}</Badge>
              <p class="quiet">{delivery.failure || delivery.answers_failure}</p>
              {delivery.set_aside.map(({ title, answer }) => (
                <p class="quiet">
                  Set aside after {answer}: {title}
                </p>
              ))}
            </div>,
            <div class="actions">
              <button class="small" aria-label={`Test ${name}`} onClick={() => action.run(() => test(name))}>
                Test
              </button>
              <Remove
                key={name}
                what={name}
                effect="The buttons in its messages stop working."
                remove={() => change("RemoveChannel", { name }).then(query.refresh)}
              />
            </div>,
          ])}
        />
      ) : (
        query.data && <p class="quiet">You have no channel, so only this page tells you of questions and results.</p>
      )}
      <Problem failure={action.failure ?? query.failure} />
      {notes.map((note) => (
        <p class="note" role="status">
          <Prose text={sentence(note)} />
        </p>
      ))}
      {isPhone ? (
        <p class="quiet">
          To add one, run <code>stratavore notify add</code>.
        </p>
      ) : parameter("add") ? (
        <RecentSignIn>
          <NewChannel channels={channels} close={close} />
        </RecentSignIn>
      ) : (
        <button onClick={() => setParameter("add", "channel")}>New channel</button>
      )}
    </section>
  );
}

function NewChannel({ channels, close }: { channels: NotifyChannel[]; close(notes: string[]): void }) {
  const [typed, setTyped] = useState<Record<string, string>>({ service: "ntfy" });
  const [events, setEvents] = useState(["questions", "ends", "failures"]);
  const [personal, setPersonal] = useState(false);
  const action = useAction();
  const valueOf = (name: string) => typed[name]?.trim() ?? "";
  const bind = (name: string) => ({
    value: typed[name] ?? "",
    onInput: (event: Event) => {
      const { value } = event.currentTarget as HTMLInputElement;
      setTyped((typed) => ({ ...typed, [name]: value }));
    },
  });
  const service = valueOf("service");
  const name = valueOf("name") || service;
  const replace = channels.some((channel) => channel.name === name);
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const add = async () => {
    // The node would take none for all.
    if (events.length === 0)
      throw new Failure("the channel would tell of nothing", "tick at least one event", "INVALID_ARGUMENT");
    const quiet_hours = valueOf("quiet").replaceAll(" ", "").replace("–", "-");
    const inputs = Object.fromEntries(INPUTS[service]!.map(([input]) => [input, valueOf(`${service}.${input}`)]));
    const request = {
      ...inputs,
      service,
      name,
      replace,
      personal,
      events,
      text: valueOf("text"),
      quiet_hours,
      time_zone: quiet_hours && zone,
    };
    close((await change("AddChannel", request, action.idFor(JSON.stringify(request)))).notes);
  };
  return (
    <form class="card padded form" onSubmit={(event) => (event.preventDefault(), action.run(add))}>
      <div class="pair">
        <Field label="Service">
          <select {...bind("service")}>
            <Options choices={SERVICES} />
          </select>
        </Field>
        <Field label="Name of the channel">
          <input placeholder={service} {...VERBATIM} {...bind("name")} />
        </Field>
        {INPUTS[service]!.map(([input, label, hint]) => (
          <Field key={`${service}.${input}`} label={label} hint={hint}>
            {input === "token" ? (
              <input type="password" autocomplete="new-password" {...bind(`${service}.${input}`)} />
            ) : (
              <input {...VERBATIM} {...bind(`${service}.${input}`)} />
            )}
          </Field>
        ))}
      </div>
      <fieldset>
        <legend>Tell me when</legend>
        {Object.entries(EVENTS).map(([event, label]) => (
          <Tick
            label={label}
            checked={events.includes(event)}
            onChange={(isOn) =>
              setEvents((events) => (isOn ? [...events, event] : events.filter((other) => other !== event)))
            }
          />
        ))}
      </fieldset>
      <div class="pair">
        <Field label="Messages show">
          <select {...bind("text")}>
            <Options choices={TEXTS} />
          </select>
        </Field>
        <Field label="Quiet hours" hint={`Such as 22:00-07:00, in ${zone}. Messages wait meanwhile.`}>
          <input {...VERBATIM} {...bind("quiet")} />
        </Field>
      </div>
      <Tick label="Only I can read this channel, so let me answer from it" checked={personal} onChange={setPersonal} />
      <Problem failure={action.failure} />
      <div class="buttons">
        <button type="button" onClick={() => close([])}>
          Cancel
        </button>
        <button class="primary">{replace ? `Replace ${name}` : "Add channel"}</button>
      </div>
    </form>
  );
}
