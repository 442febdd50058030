-- Tasks: one row each. The columns before the summary are core.view.index_of's answer and what a
-- submitter decided. The document comes last, so that lists and updates read no page of it.
CREATE TABLE tasks (
  seq INTEGER PRIMARY KEY,
  id TEXT NOT NULL,
  version INTEGER NOT NULL,
  user TEXT NOT NULL,
  key TEXT,
  name TEXT NOT NULL,               -- case-folded, for searching
  add_time REAL NOT NULL,
  status TEXT NOT NULL,
  batch TEXT,                       -- the batch in which it counts, NULL for none
  class INTEGER,                    -- of classes; NULL where no replica is ready
  priority INTEGER NOT NULL,
  transition_time REAL,             -- NULL where the task waits for no time
  assimilate INTEGER NOT NULL,
  wall REAL,                        -- seconds that a task of a batch ran, once it is done
  held TEXT,                        -- JSON list of executors, NULL for none
  labels TEXT,                      -- JSON object, NULL for none
  blobs TEXT,                       -- JSON list of digests, NULL for none
  dead TEXT,                        -- the group of a dead letter, NULL for all others
  problem TEXT,                     -- NULL unless the task is a submission to a problem
  problem_version INTEGER,          -- the version that judges it
  points REAL,                      -- NULL until there is a verdict
  retry_of TEXT,
  summary BLOB NOT NULL,
  document BLOB NOT NULL
);
CREATE UNIQUE INDEX tasks_id ON tasks (id);
CREATE UNIQUE INDEX tasks_key ON tasks (user, key) WHERE key IS NOT NULL;
CREATE INDEX tasks_ready ON tasks (class, priority DESC, id) WHERE class IS NOT NULL;
CREATE INDEX tasks_due ON tasks (transition_time, id) WHERE transition_time IS NOT NULL;
CREATE INDEX tasks_assimilate ON tasks (id) WHERE assimilate = 1;
CREATE INDEX tasks_blobs ON tasks (seq) WHERE blobs IS NOT NULL;
-- Lists. Those that no update touches carry what a filter may look at.
CREATE INDEX tasks_list ON tasks (id, add_time, name);
CREATE INDEX tasks_user ON tasks (user, id, add_time, name);
CREATE INDEX tasks_status ON tasks (status, id);
CREATE INDEX tasks_user_status ON tasks (user, status, id);
CREATE INDEX tasks_batch ON tasks (batch, id, add_time, name) WHERE batch IS NOT NULL;
CREATE INDEX tasks_batch_status ON tasks (batch, status, id) WHERE batch IS NOT NULL;
CREATE INDEX tasks_slow ON tasks (batch, wall, id) WHERE wall IS NOT NULL;
CREATE INDEX tasks_dead ON tasks (dead, id, user) WHERE dead IS NOT NULL;
-- Covers everything that a scoreboard reads.
CREATE INDEX tasks_problem ON tasks
  (problem, id, user, problem_version, status, points, retry_of) WHERE problem IS NOT NULL;

-- Requirement classes by number, so that a million index entries need not spell them.
CREATE TABLE classes (id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE);

-- What follows from rows of tasks is kept by triggers, so that the two cannot differ.
CREATE TABLE holds (
  executor TEXT NOT NULL, task TEXT NOT NULL, PRIMARY KEY (executor, task)
) WITHOUT ROWID;
CREATE TABLE labels (
  key TEXT NOT NULL, value TEXT NOT NULL, task TEXT NOT NULL, PRIMARY KEY (key, value, task)
) WITHOUT ROWID;
CREATE TABLE counts (
  user TEXT NOT NULL, status TEXT NOT NULL, number INTEGER NOT NULL, PRIMARY KEY (user, status)
) WITHOUT ROWID;

CREATE TRIGGER task_held AFTER INSERT ON tasks WHEN new.held IS NOT NULL BEGIN
  INSERT INTO holds SELECT value, new.id FROM json_each(new.held);
END;
CREATE TRIGGER task_reheld AFTER UPDATE OF held ON tasks WHEN old.held IS NOT new.held BEGIN
  DELETE FROM holds
    WHERE task = old.id AND executor IN (SELECT value FROM json_each(coalesce(old.held, '[]')));
  INSERT INTO holds SELECT value, new.id FROM json_each(coalesce(new.held, '[]'));
END;
CREATE TRIGGER task_released AFTER DELETE ON tasks WHEN old.held IS NOT NULL BEGIN
  DELETE FROM holds
    WHERE task = old.id AND executor IN (SELECT value FROM json_each(old.held));
END;
CREATE TRIGGER task_labelled AFTER INSERT ON tasks WHEN new.labels IS NOT NULL BEGIN
  INSERT INTO labels SELECT key, value, new.id FROM json_each(new.labels);
END;
CREATE TRIGGER task_unlabelled AFTER DELETE ON tasks WHEN old.labels IS NOT NULL BEGIN
  DELETE FROM labels
    WHERE task = old.id
      AND (key, value) IN (SELECT key, value FROM json_each(old.labels));
END;

CREATE TABLE batches (
  seq INTEGER PRIMARY KEY,
  id TEXT NOT NULL,
  version INTEGER NOT NULL,
  user TEXT NOT NULL,
  key TEXT,
  name TEXT NOT NULL,               -- case-folded, for searching
  labels TEXT,                      -- JSON object, NULL for none
  created REAL NOT NULL,
  live INTEGER NOT NULL,            -- whether it is not done
  silent_since REAL,                -- when tasks came last, NULL where no more are expected to come
  blobs TEXT,                       -- JSON list of digests, NULL for none
  document BLOB NOT NULL
);
CREATE UNIQUE INDEX batches_id ON batches (id);
CREATE UNIQUE INDEX batches_key ON batches (user, key) WHERE key IS NOT NULL;
CREATE INDEX batches_user ON batches (user, id);
CREATE INDEX batches_live ON batches (id) WHERE live;
CREATE INDEX batches_silent ON batches (silent_since, id) WHERE silent_since IS NOT NULL;
CREATE INDEX batches_blobs ON batches (seq) WHERE blobs IS NOT NULL;

-- What changes with every commit of its tasks stands apart from a document that may be large.
CREATE TABLE counters (
  batch TEXT PRIMARY KEY,
  open INTEGER NOT NULL,            -- tasks that are not done
  waiting INTEGER NOT NULL,         -- tasks that wait to be sent
  open_mark INTEGER NOT NULL,       -- the batch is due when open, or waiting, is as low as its mark
  waiting_mark INTEGER NOT NULL,
  document BLOB NOT NULL
) WITHOUT ROWID;
CREATE INDEX counters_due ON counters (batch) WHERE open <= open_mark OR waiting <= waiting_mark;

CREATE TABLE executors (name TEXT PRIMARY KEY, last_report REAL NOT NULL, document BLOB NOT NULL);

-- Beside the task, never in its version.
CREATE TABLE running (
  task TEXT NOT NULL, number INTEGER NOT NULL, document BLOB NOT NULL, PRIMARY KEY (task, number)
) WITHOUT ROWID;
CREATE TABLE output (
  seq INTEGER PRIMARY KEY,
  task TEXT NOT NULL,
  number INTEGER NOT NULL,
  stream TEXT NOT NULL,
  start INTEGER NOT NULL,
  stop INTEGER NOT NULL,
  data BLOB NOT NULL
);
CREATE UNIQUE INDEX output_place ON output (task, number, stream, start, stop);

CREATE TABLE users (name TEXT PRIMARY KEY, document BLOB NOT NULL);
CREATE TABLE tokens (
  id TEXT PRIMARY KEY, hash TEXT NOT NULL, created REAL NOT NULL, document BLOB NOT NULL
);
CREATE INDEX tokens_hash ON tokens (hash);
CREATE INDEX tokens_created ON tokens (created, id);

-- What the cluster keeps for good, such as the seed of its key. The first that is written stays.
CREATE TABLE kept (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;

-- What is known of executors by class of tasks, and what was granted for their work.
CREATE TABLE reliability (
  executor TEXT NOT NULL, class TEXT NOT NULL, document BLOB NOT NULL,
  PRIMARY KEY (executor, class)
);
CREATE TABLE credit (
  kind TEXT NOT NULL,               -- user or owner
  name TEXT NOT NULL, amount REAL NOT NULL, PRIMARY KEY (kind, name)
);

-- Bytes of the documents of tasks and batches by user, kept by triggers as what else follows from rows.
CREATE TABLE stored (user TEXT PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;

CREATE TRIGGER task_stored AFTER INSERT ON tasks BEGIN
  INSERT INTO stored VALUES (new.user, length(new.document))
    ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER task_restored AFTER UPDATE OF document ON tasks BEGIN
  UPDATE stored SET bytes = bytes + length(new.document) - length(old.document)
    WHERE user = new.user;
END;
CREATE TRIGGER task_removed AFTER DELETE ON tasks BEGIN
  UPDATE stored SET bytes = bytes - length(old.document) WHERE user = old.user;
END;

CREATE TRIGGER batch_stored AFTER INSERT ON batches BEGIN
  INSERT INTO stored VALUES (new.user, length(new.document))
    ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER batch_restored AFTER UPDATE OF document ON batches BEGIN
  UPDATE stored SET bytes = bytes + length(new.document) - length(old.document)
    WHERE user = new.user;
END;
CREATE TRIGGER batch_removed AFTER DELETE ON batches BEGIN
  UPDATE stored SET bytes = bytes - length(old.document) WHERE user = old.user;
END;

-- Live output counts as stored by the user of its task: a cancelled task keeps it.
CREATE TRIGGER output_stored AFTER INSERT ON output BEGIN
  UPDATE stored SET bytes = bytes + new.stop - new.start
    WHERE user = (SELECT user FROM tasks WHERE id = new.task);
END;
CREATE TRIGGER output_removed AFTER DELETE ON output BEGIN
  UPDATE stored SET bytes = bytes - (old.stop - old.start)
    WHERE user = (SELECT user FROM tasks WHERE id = old.task);
END;
