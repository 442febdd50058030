-- How far the documents have been migrated: one row. See stores/rewriting.py.
CREATE TABLE migration (format INTEGER NOT NULL, step TEXT NOT NULL, cursor TEXT NOT NULL);
INSERT INTO migration VALUES (7, '', '');

CREATE TRIGGER task_relabeled AFTER UPDATE OF labels ON tasks WHEN old.labels IS NOT new.labels BEGIN
  DELETE FROM labels
    WHERE task = old.id AND (key, value) IN (SELECT key, value FROM json_each(old.labels));
  INSERT INTO labels SELECT key, value, new.id FROM json_each(new.labels);
END;
