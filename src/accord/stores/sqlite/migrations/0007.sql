-- Which task, batch or key-value pair references which blob. The holder is a task's ID, or else
-- 'batch ID' or 'value NAME'.
CREATE TABLE blob_references (
  digest TEXT NOT NULL, user TEXT NOT NULL, holder TEXT NOT NULL, PRIMARY KEY (digest, user, holder)
) WITHOUT ROWID;
INSERT INTO blob_references
  SELECT value, user, tasks.id FROM tasks INDEXED BY tasks_blobs, json_each(blobs) WHERE blobs IS NOT NULL;
INSERT INTO blob_references SELECT value, user, 'batch ' || batches.id FROM batches, json_each(blobs);
DROP INDEX tasks_blobs;
DROP INDEX batches_blobs;

-- The blobs of key-value pairs, as a JSON list.
CREATE TABLE value_blobs (name TEXT PRIMARY KEY, user TEXT NOT NULL, blobs TEXT NOT NULL) WITHOUT ROWID;

-- References that were dropped, until the collector has read them. An ID is never used again.
CREATE TABLE blob_releases (
  id INTEGER PRIMARY KEY AUTOINCREMENT, user TEXT NOT NULL, used_at REAL NOT NULL, blobs TEXT NOT NULL
);

CREATE TABLE blob_records (digest TEXT PRIMARY KEY, check_at REAL, document BLOB NOT NULL) WITHOUT ROWID;
CREATE INDEX blob_records_due ON blob_records (check_at, digest) WHERE check_at IS NOT NULL;
CREATE TABLE file_bytes (user TEXT PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;

-- SQLite has no procedures, so this view stands in for one. Inserting a row changes a holder's references
-- from one JSON list to another. NULL is an empty list.
CREATE VIEW change_references (holder, user, used_at, old_blobs, new_blobs) AS
  SELECT NULL, NULL, NULL, NULL, NULL WHERE 0;
CREATE TRIGGER references_changed INSTEAD OF INSERT ON change_references BEGIN
  DELETE FROM blob_references WHERE user = new.user AND holder = new.holder AND digest IN
    (SELECT value FROM json_each(new.old_blobs) EXCEPT SELECT value FROM json_each(new.new_blobs));
  INSERT INTO blob_references SELECT value, new.user, new.holder FROM
    (SELECT value FROM json_each(new.new_blobs) EXCEPT SELECT value FROM json_each(new.old_blobs));
  INSERT INTO blob_releases (user, used_at, blobs) SELECT new.user, new.used_at, dropped FROM
    (SELECT json_group_array(value) AS dropped FROM
      (SELECT value FROM json_each(new.old_blobs) EXCEPT SELECT value FROM json_each(new.new_blobs)))
    WHERE dropped != '[]';
END;

CREATE TRIGGER task_references_added AFTER INSERT ON tasks WHEN new.blobs IS NOT NULL BEGIN
  INSERT INTO change_references VALUES (new.id, new.user, new.add_time, NULL, new.blobs);
END;
CREATE TRIGGER task_references_changed AFTER UPDATE OF blobs ON tasks WHEN old.blobs IS NOT new.blobs BEGIN
  INSERT INTO change_references VALUES (old.id, old.user, old.add_time, old.blobs, new.blobs);
END;
CREATE TRIGGER task_references_dropped AFTER DELETE ON tasks WHEN old.blobs IS NOT NULL BEGIN
  INSERT INTO change_references VALUES (old.id, old.user, old.add_time, old.blobs, NULL);
END;

CREATE TRIGGER batch_references_added AFTER INSERT ON batches WHEN new.blobs IS NOT NULL BEGIN
  INSERT INTO change_references VALUES ('batch ' || new.id, new.user, new.created, NULL, new.blobs);
END;
CREATE TRIGGER batch_references_changed AFTER UPDATE OF blobs ON batches WHEN old.blobs IS NOT new.blobs BEGIN
  INSERT INTO change_references VALUES ('batch ' || old.id, old.user, old.created, old.blobs, new.blobs);
END;
CREATE TRIGGER batch_references_dropped AFTER DELETE ON batches WHEN old.blobs IS NOT NULL BEGIN
  INSERT INTO change_references VALUES ('batch ' || old.id, old.user, old.created, old.blobs, NULL);
END;
