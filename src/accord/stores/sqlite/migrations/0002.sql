-- No table changes. Version 0.1 would misread assignments and take the files in a bucket for lost, and it
-- refuses a schema that it does not know.
SELECT 1;
