-- Done tasks are found in the order in which they are purged. For existing tasks, the time in the ID stands
-- in for the time of their end, which only their documents have.
ALTER TABLE tasks ADD COLUMN purge_key TEXT;
UPDATE tasks SET purge_key = coalesce(problem, '') || ' ' || substr(id, 1, 10) || ' ' || id
  WHERE batch IS NULL AND status NOT IN ('pending', 'compiling', 'running', 'validating', 'retrying', 'cancelling');
CREATE INDEX tasks_purge ON tasks (purge_key) WHERE purge_key IS NOT NULL;
