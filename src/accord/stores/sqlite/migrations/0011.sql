-- Version 0.6 changes no table. Its number keeps 0.5 from dropping the new fields of documents.
SELECT 1;
