-- One row per task. The columns before the summary are derived from the document by index_of.
-- The document comes last, so that lists and updates do not read its pages.
CREATE TABLE tasks (
  seq INTEGER PRIMARY KEY,
  id TEXT NOT NULL,
  version INTEGER NOT NULL,
  user TEXT NOT NULL,
  key TEXT,
  name TEXT NOT NULL,               -- case-folded, for searching
  add_time REAL NOT NULL,
  status TEXT NOT NULL,
  batch TEXT,                       -- the batch that counts it, or NULL
  queue INTEGER,                    -- queues.id; NULL if no replica is ready
  priority INTEGER NOT NULL,
  transition_time REAL,             -- NULL if the task has no deadline
  assimilate INTEGER NOT NULL,
  wall_time REAL,                   -- seconds that a task of a batch ran, once it is done
  held_by TEXT,                     -- JSON list of executors, NULL for none
  labels TEXT,                      -- JSON object, NULL for none
  blobs TEXT,                       -- JSON list of digests, NULL for none
  dead_letter_group TEXT,           -- NULL unless the task is a dead letter
  problem TEXT,                     -- NULL unless the task is a submission to a problem
  problem_version INTEGER,          -- the version that judges it
  points REAL,                      -- NULL until there is a verdict
  retry_of TEXT,
  summary BLOB NOT NULL,
  document BLOB NOT NULL            -- if the task has a row in specs, that is the document's end
);
CREATE UNIQUE INDEX tasks_id ON tasks (id);
CREATE UNIQUE INDEX tasks_key ON tasks (user, key) WHERE key IS NOT NULL;
CREATE INDEX tasks_ready ON tasks (queue, priority DESC, id) WHERE queue IS NOT NULL;
CREATE INDEX tasks_due ON tasks (transition_time, id) WHERE transition_time IS NOT NULL;
CREATE INDEX tasks_assimilate ON tasks (id) WHERE assimilate = 1;
CREATE INDEX tasks_blobs ON tasks (seq) WHERE blobs IS NOT NULL;
-- Indexes for task lists. Those that no update touches also cover the filter columns.
CREATE INDEX tasks_list ON tasks (id, add_time, name);
CREATE INDEX tasks_user ON tasks (user, id, add_time, name);
CREATE INDEX tasks_status ON tasks (status, id);
CREATE INDEX tasks_user_status ON tasks (user, status, id);
CREATE INDEX tasks_batch ON tasks (batch, id, add_time, name) WHERE batch IS NOT NULL;
CREATE INDEX tasks_batch_status ON tasks (batch, status, id) WHERE batch IS NOT NULL;
CREATE INDEX tasks_slow ON tasks (batch, wall_time, id) WHERE wall_time IS NOT NULL;
CREATE INDEX tasks_dead ON tasks (dead_letter_group, id, user) WHERE dead_letter_group IS NOT NULL;
-- Covers everything that a scoreboard reads.
CREATE INDEX tasks_problem ON tasks
  (problem, id, user, problem_version, status, points, retry_of, add_time) WHERE problem IS NOT NULL;

-- Large specs. A spec never changes, but an update of tasks rewrites the whole row.
CREATE TABLE specs (seq INTEGER PRIMARY KEY, user TEXT NOT NULL, spec BLOB NOT NULL);

-- Maps queue keys to integers, which keeps the entries of tasks_ready small.
CREATE TABLE queues (id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE);

-- Tables derived from tasks. Triggers maintain assignments and labels; the writer updates user_counts.
CREATE TABLE assignments (
  executor TEXT NOT NULL, task TEXT NOT NULL, PRIMARY KEY (executor, task)
) WITHOUT ROWID;
CREATE TABLE labels (
  key TEXT NOT NULL, value TEXT NOT NULL, task TEXT NOT NULL, PRIMARY KEY (key, value, task)
) WITHOUT ROWID;
CREATE TABLE user_counts (
  user TEXT NOT NULL, status TEXT NOT NULL, number INTEGER NOT NULL, PRIMARY KEY (user, status)
) WITHOUT ROWID;

CREATE TRIGGER task_assigned AFTER INSERT ON tasks WHEN new.held_by IS NOT NULL BEGIN
  INSERT INTO assignments SELECT value, new.id FROM json_each(new.held_by);
END;
CREATE TRIGGER task_reassigned AFTER UPDATE OF held_by ON tasks WHEN old.held_by IS NOT new.held_by BEGIN
  DELETE FROM assignments
    WHERE task = old.id AND executor IN (SELECT value FROM json_each(coalesce(old.held_by, '[]')));
  INSERT INTO assignments SELECT value, new.id FROM json_each(coalesce(new.held_by, '[]'));
END;
CREATE TRIGGER task_unassigned AFTER DELETE ON tasks WHEN old.held_by IS NOT NULL BEGIN
  DELETE FROM assignments
    WHERE task = old.id AND executor IN (SELECT value FROM json_each(old.held_by));
END;
CREATE TRIGGER task_labeled AFTER INSERT ON tasks WHEN new.labels IS NOT NULL BEGIN
  INSERT INTO labels SELECT key, value, new.id FROM json_each(new.labels);
END;
CREATE TRIGGER task_unlabeled AFTER DELETE ON tasks WHEN old.labels IS NOT NULL BEGIN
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
  idle_since REAL,                  -- when tasks were last added; NULL if no more are expected
  blobs TEXT,                       -- JSON list of digests, NULL for none
  document BLOB NOT NULL
);
CREATE UNIQUE INDEX batches_id ON batches (id);
CREATE UNIQUE INDEX batches_key ON batches (user, key) WHERE key IS NOT NULL;
CREATE INDEX batches_user ON batches (user, id);
CREATE INDEX batches_live ON batches (id) WHERE live;
CREATE INDEX batches_idle ON batches (idle_since, id) WHERE idle_since IS NOT NULL;
CREATE INDEX batches_blobs ON batches (seq) WHERE blobs IS NOT NULL;

-- Batch counters change with every task commit, so they are stored apart from the large batch document.
CREATE TABLE counters (
  batch TEXT PRIMARY KEY,
  open INTEGER NOT NULL,            -- tasks that are not done
  pending INTEGER NOT NULL,         -- tasks that have not been sent
  open_threshold INTEGER NOT NULL,  -- the batch is due when open or pending falls to its threshold
  pending_threshold INTEGER NOT NULL,
  document BLOB NOT NULL
) WITHOUT ROWID;
CREATE INDEX counters_due ON counters (batch) WHERE open <= open_threshold OR pending <= pending_threshold;

CREATE TABLE executors (name TEXT PRIMARY KEY, last_report REAL NOT NULL, document BLOB NOT NULL);

-- Progress and live output of running replicas. Writing them does not change the task's version.
CREATE TABLE progress (
  task TEXT NOT NULL, replica INTEGER NOT NULL, document BLOB NOT NULL, PRIMARY KEY (task, replica)
) WITHOUT ROWID;
CREATE TABLE output (
  seq INTEGER PRIMARY KEY,
  task TEXT NOT NULL,
  replica INTEGER NOT NULL,
  stream TEXT NOT NULL,
  start INTEGER NOT NULL,
  stop INTEGER NOT NULL,
  data BLOB NOT NULL
);
CREATE UNIQUE INDEX output_range ON output (task, replica, stream, start, stop);

CREATE TABLE users (name TEXT PRIMARY KEY, document BLOB NOT NULL);
CREATE TABLE tokens (
  id TEXT PRIMARY KEY, hash TEXT NOT NULL, created REAL NOT NULL, document BLOB NOT NULL
);
CREATE INDEX tokens_hash ON tokens (hash);
CREATE INDEX tokens_created ON tokens (created, id);

-- Cluster-wide values.
CREATE TABLE key_values (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;

-- Executor reliability per task class, and the credit granted for completed work.
CREATE TABLE reliability (
  executor TEXT NOT NULL, task_class TEXT NOT NULL, document BLOB NOT NULL,
  PRIMARY KEY (executor, task_class)
);
CREATE TABLE credit (
  kind TEXT NOT NULL,               -- user or owner
  name TEXT NOT NULL, amount REAL NOT NULL, PRIMARY KEY (kind, name)
);

-- The size of each user's task and batch documents, maintained by triggers.
CREATE TABLE stored_bytes (user TEXT PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;

CREATE TRIGGER task_stored AFTER INSERT ON tasks BEGIN
  INSERT INTO stored_bytes VALUES (new.user, length(new.document))
    ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER task_resized AFTER UPDATE OF document ON tasks BEGIN
  UPDATE stored_bytes SET bytes = bytes + length(new.document) - length(old.document)
    WHERE user = new.user;
END;
CREATE TRIGGER task_removed AFTER DELETE ON tasks BEGIN
  UPDATE stored_bytes SET bytes = bytes - length(old.document)
      - coalesce((SELECT length(spec) FROM specs WHERE seq = old.seq), 0)
    WHERE user = old.user;
  DELETE FROM specs WHERE seq = old.seq;
END;
CREATE TRIGGER spec_stored AFTER INSERT ON specs BEGIN
  UPDATE stored_bytes SET bytes = bytes + length(new.spec) WHERE user = new.user;
END;

CREATE TRIGGER batch_stored AFTER INSERT ON batches BEGIN
  INSERT INTO stored_bytes VALUES (new.user, length(new.document))
    ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER batch_resized AFTER UPDATE OF document ON batches BEGIN
  UPDATE stored_bytes SET bytes = bytes + length(new.document) - length(old.document)
    WHERE user = new.user;
END;
CREATE TRIGGER batch_removed AFTER DELETE ON batches BEGIN
  UPDATE stored_bytes SET bytes = bytes - length(old.document) WHERE user = old.user;
END;

-- Live output counts toward its user's storage, because a cancelled task keeps it.
CREATE TRIGGER output_stored AFTER INSERT ON output BEGIN
  UPDATE stored_bytes SET bytes = bytes + new.stop - new.start
    WHERE user = (SELECT user FROM tasks WHERE id = new.task);
END;
CREATE TRIGGER output_removed AFTER DELETE ON output BEGIN
  UPDATE stored_bytes SET bytes = bytes - (old.stop - old.start)
    WHERE user = (SELECT user FROM tasks WHERE id = old.task);
END;
