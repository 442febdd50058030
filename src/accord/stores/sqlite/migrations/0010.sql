-- A user is charged for the size of a task's document plus TaskIndex.charge_offset.
ALTER TABLE tasks ADD COLUMN charge_offset INTEGER DEFAULT 0;

DROP TRIGGER task_stored;
CREATE TRIGGER task_stored AFTER INSERT ON tasks BEGIN
  INSERT INTO stored_bytes VALUES (new.user, length(new.document) + new.charge_offset)
    ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;
END;
DROP TRIGGER task_resized;
CREATE TRIGGER task_resized AFTER UPDATE OF document ON tasks BEGIN
  UPDATE stored_bytes
    SET bytes = bytes + length(new.document) + new.charge_offset - length(old.document) - old.charge_offset
    WHERE user = new.user;
END;
DROP TRIGGER task_removed;
CREATE TRIGGER task_removed AFTER DELETE ON tasks BEGIN
  UPDATE stored_bytes SET bytes = bytes - length(old.document) - old.charge_offset
      - coalesce((SELECT length(spec) FROM specs WHERE seq = old.seq), 0)
    WHERE user = old.user;
  DELETE FROM specs WHERE seq = old.seq;
END;
