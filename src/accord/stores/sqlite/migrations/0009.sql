-- Tasks wait for their assimilators in one line for each user.
DROP INDEX tasks_assimilate;
CREATE INDEX tasks_assimilate ON tasks (user, id) WHERE assimilate = 1;
