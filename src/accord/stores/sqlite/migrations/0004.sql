-- The fence: one row, which names the judicator that may commit.
CREATE TABLE fence (
  term INTEGER NOT NULL,
  token TEXT NOT NULL,
  holder TEXT NOT NULL,
  address TEXT NOT NULL,
  commits INTEGER NOT NULL
);
INSERT INTO fence VALUES (0, '', '', '', 0);
