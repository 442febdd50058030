-- Done tasks are found in the order in which they are purged. Existing rows get the empty default as their
-- key, because rewriting them would need the table's size in memory and on disk. For them, the time in the ID
-- stands in for the time of their end, which only their documents have.
ALTER TABLE tasks ADD COLUMN purge_key TEXT DEFAULT '';
ALTER TABLE tasks ADD COLUMN purge_order TEXT AS (CASE
  WHEN purge_key IS NOT '' THEN purge_key
  WHEN batch IS NULL AND status NOT IN ('pending', 'compiling', 'running', 'validating', 'retrying', 'cancelling')
    THEN coalesce(problem, '') || ' ' || substr(id, 1, 10) || ' ' || id
END);
CREATE INDEX tasks_purge ON tasks (purge_order) WHERE purge_order IS NOT NULL;
