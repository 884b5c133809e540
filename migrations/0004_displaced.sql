-- What: a table for events that had to leave `events` when another copy of the cluster took the database over.
-- Why: two copies can give the same ids to different events. `events` keeps one event per id, and nothing is thrown away.
-- Locks: ACCESS SHARE on events, for a moment.

CREATE TABLE displaced_events (LIKE events, displaced_at timestamptz NOT NULL DEFAULT now());
CREATE UNIQUE INDEX displaced_events_by_id ON displaced_events (incarnation, log_index, ordinal, link);

CREATE OR REPLACE FUNCTION events_are_append_only() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' AND current_setting('stratavore.displacing', true) = 'on' THEN
        RETURN OLD;
    END IF;
    RAISE EXCEPTION 'events are append-only';
END
$$;

CREATE TRIGGER displaced_events_append_only BEFORE UPDATE OR DELETE ON displaced_events
    FOR EACH ROW EXECUTE FUNCTION events_are_append_only();
