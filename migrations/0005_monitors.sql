-- Several monitors. All these tables are empty for a single one.

-- Monitors with a database each: the replicated log. Each entry is JSON, as text, so that any entry can be stored.
CREATE TABLE raft_log (
    idx    bigint PRIMARY KEY,
    term   bigint NOT NULL,
    leader bigint NOT NULL,
    entry  text   NOT NULL
);

-- This monitor: one row.
CREATE TABLE raft_meta (
    identity  bigint  NOT NULL,
    -- The newest term that it knows, and the monitor that it has voted for or follows.
    vote      jsonb,
    -- The newest entry that was removed from the start of the log.
    purged    jsonb,
    -- A leader has found that this database lacks entries that it had acknowledged.
    went_back boolean NOT NULL DEFAULT false
);

-- The newest entry that is in the other tables, and the monitors according to it: one row.
CREATE TABLE raft_applied (
    applied jsonb NOT NULL
);

-- Events that were received ahead of a snapshot. They move to `event` together with it.
CREATE TABLE raft_event (
    formation text   NOT NULL,
    id        bigint NOT NULL,
    event     jsonb  NOT NULL,
    PRIMARY KEY (formation, id)
);

-- Monitors that share this database.
CREATE TABLE shared_monitor (
    name    text        PRIMARY KEY,
    urls    text[]      NOT NULL,
    report  jsonb       NOT NULL,
    seen_at timestamptz NOT NULL
);

-- Their leader: one row. The term is a key, so that a commit can lock it without delaying the beat.
CREATE TABLE shared_leader (
    term      bigint PRIMARY KEY,
    beat      bigint NOT NULL,
    name      text,
    url       text,
    -- The monitor that is to take over at once.
    successor text
);
