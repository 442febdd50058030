-- Batches are found by the time at which their TTL expires. It is NULL unless that time is known.
ALTER TABLE batches ADD COLUMN expires_at REAL;
CREATE INDEX batches_expiry ON batches (expires_at, id) WHERE expires_at IS NOT NULL;
