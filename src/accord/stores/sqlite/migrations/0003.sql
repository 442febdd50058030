-- No table changes. Version 0.2 would misread the new documents, and it refuses a schema that it does not
-- know.
SELECT 1;
