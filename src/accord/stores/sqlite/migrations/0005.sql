-- Tokens are found by their user. The migration of the documents fills in the column.
ALTER TABLE tokens ADD COLUMN user TEXT NOT NULL DEFAULT '';
CREATE INDEX tokens_user ON tokens (user);
