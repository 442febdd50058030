-- From version 0.6 on, the columns named status hold status keys, which also give the verdict.
-- database.py defines the functions status_key and replace_counts.
UPDATE tasks SET status = status_key(status, summary)
  WHERE status IN ('compile_failed', 'run_failed') AND status != status_key(status, summary);

DELETE FROM user_counts;
INSERT INTO user_counts SELECT user, status, count(*) FROM tasks GROUP BY user, status;

UPDATE counters SET document = replace_counts(document, (
  SELECT json_group_object(status, number) FROM
    (SELECT status, count(*) AS number FROM tasks WHERE batch = counters.batch GROUP BY status)
));
